"""One pod: its worker, life cycle decisions, actions on its containers, and status.

Begin with `worker.py`. It runs one pod in a loop, and uses the other modules at each step:

    pleg                     wakes the worker when the pod's containers change
    lifecycle                decides what to do next
    status                   reports the pod's status to the API server
    actions, runtime_config  start and stop sandboxes and containers
    isolation                applies the pod's security settings
    volumes, resizer         set up the pod's volumes, and resize its containers
    failures                 remembers failed actions, and their back-off

Other modules provide what the pod needs on its node:

    host_resources           the pod's volumes, environment, cgroup and log files
    hollow_rules             applies the rules of hollow nodes when the pod starts
    configmap_secret_cache   watches the ConfigMaps and Secrets that the node's pods refer to
    checkpoint               saves the last objects seen, for a start while every master is dead
"""
