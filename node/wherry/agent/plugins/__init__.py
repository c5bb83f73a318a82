"""How plugins register with the agent, and how they take part in the life of a pod.

Begin with `interface.py`. Its `PodPlugin` has the hooks that the agent calls when a pod starts and
ends. Storage, devices and eviction implement it in their own packages. Three implementations are
here:

    policy_gate              holds a pod's first container until its NetworkPolicies are enforced
    recovery_rehearsal_gate  keeps the pods of a rehearsed recovery from starting
    sidecar                  connects a pod to the service mesh, with rules from `sidecar_iptables`

`events.py` records the Events about a pod, for plugins and for the pod's worker.
`registration_watcher.py` is for plugins that are other programs, such as CSI drivers: it registers
each one that puts a socket in the agent's registration directory.
"""
