"""Sources of evidence: a container's output, its sockets, the history, and dates.

Begin with `container_log.py`, a typical source, and go on to `ready_workloads.py`, which combines
several. `prefetch.py` tells the reader which evidence will be needed, so that it is fetched
concurrently.

The sources:

    container_log        the most informative lines of a container's log
    container_env        a container's environment
    sockets              the sockets on which a pod listens
    access_log           the recent requests in an ingress controller's log
    change_history       the recorded changes of objects
    built_in_users       tells the cluster's own components from people, by their user names

What is concluded from them:

    log_error_causes     the field of a pod that explains an error in its output
    rbac_denial          the cause of an RBAC refusal that a container has printed
    blocked_connections  a connection of a failing container that is blocked
    called_services      what the Services that a container calls have logged about it
    last_change          the last change that may have caused a problem
    deleted_objects      who deleted a missing object
    other_copies         the kept files and backups that could replace the lost files of a PVC
    secret_expiry        certificates and tokens that have expired, or soon will
    unused_volumes       a pod whose data does not reach its PVC
    ready_workloads      hints on a workload whose pods are ready
"""
