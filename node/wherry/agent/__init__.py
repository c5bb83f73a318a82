"""The node agent, Wherry's kubelet: runs the pods bound to a node and reports their status.

    pods informer --> PodWorker (one task a pod) <-- runtime events, probe results, timers
                        |
       snapshot --> sync_pod() --> actions --> Runtime (cri/client.py: containerd | hollow/runtime.py: memory)
                 +--> render_status() --> PATCH pods/status

The agent keeps restart counts and back-off in container annotations, and the last objects it saw in
checkpoint files. So it may be killed at any moment, and a new one continues.
"""
