"""The agent's HTTPS server on port 10250: logs, exec, port-forward, statistics and metrics.

Begin with `routes.py`, which lists the paths. It has `access.py` authenticate and authorize the
client, and passes most requests on to one of these modules:

    streaming        exec, attach and port-forward
    stats_pages      `/stats/summary` and the `/metrics` pages
    configz          `/configz`, the agent's settings
    node_logs        `/logs/`, the files below the node's /var/log
    log_search       the node's side of `wherry logs`
    image_load       the node's side of `wherry image load`
    volume_transfer  the node's side of `wherry volume`
    kept_volumes     lists, restores and erases the kept files of deleted volumes
    pod_diagnostics  the checks of `wherry why` on a pod
"""
