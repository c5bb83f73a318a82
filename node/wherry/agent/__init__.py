"""The node agent, Wherry's kubelet: runs the pods bound to a node and reports their status.

    pods informer --> PodWorker (one task a pod) <-- runtime events, probe results, timers
                        |
       snapshot --> sync_pod() --> actions --> Runtime (containerd, or hollow: in memory)
                 +--> render_status() --> PATCH pods/status

The agent keeps restart counts and back-off in container annotations, and the last objects it saw in
checkpoint files. So it may be killed at any moment, and a new one continues.

Begin with `node/agent.py`, which starts a worker for each pod, and go on to `pod/worker.py`.

Each line imports only from the lines below it; `lint-imports` checks that.

    command                             the flags of `wherry agent`
    real_node, hollow_fleet             assemble one real node, or many simulated ones
    server, network                     port 10250: logs, exec, port-forward, metrics; the repair
                                        of pods' links and host ports
    moment                              volumes at one moment, for a backup or an export
    node                                `Agent`, heartbeat, admission, eviction, shutdown, and
                                        static pods
    pod, stats                          a pod's worker, life cycle and status; resource usage
    images, probe, resources, storage   pulls; probes and hooks; cgroups and devices; volumes
    logs                                the archive of containers' logs, and the search
    plugins                             how storage, devices and policies join a pod's start and end
    runtime                             the interface, containerd by the CRI, the hollow runtime,
                                        and containers' log files
    spec                                views of a pod, its requests and limits, its environment
"""
