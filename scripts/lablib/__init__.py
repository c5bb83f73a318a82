"""The lab: a whole cluster on one machine, whose hosts are network namespaces.

Begin with `layout.py`, which describes a lab, and go on to `bringup.py`, which makes one. `cli.py`
is the command line of scripts/lab.

Making and removing a lab:

    kernel                  checks that this machine can run one
    names, ranges           the names of hosts and processes, and the lab's address range
    network, load_balancer  the namespaces and the bridge, and the pool for LoadBalancer Services
    mounts, cgroups         a node's own files, and the lab's cgroups
    components              the command line of every process
    containerd, kubelet     a node's containerd, and Kubernetes' own kubelet in place of the agent
    processes               starts, recognises and kills the processes
    images/, addons/        the container images, and the add-ons
    demo                    checks that pods reach each other, a Service and DNS
    state, ownership        record that the lab exists, and which directories are its own
    saved                   what the lab was made with, to start it again after a reboot
    teardown                stops or removes the lab

Using a lab:

    status                  lists the processes of each host
    access, user_tools      the API server that the kubeconfig names, and the tools on the PATH
    kubectl, etcdctl        run those programs against the lab
    live                    keeps the objects of one kind current by a watch
    chaos/, slow/           inject failures, and slow down links and disks

`programs.py` and `haproxy.py` provide other programs. `shell.py`, `waiting.py`, `steps.py` and
`errors.py` run commands, wait, print progress and report failures for all of the above.
"""
