"""Explains why a Deployment, Job, CronJob or autoscaler makes no progress.

Begin with `workload.py`, which explains Deployments, ReplicaSets, StatefulSets, DaemonSets and
Jobs. `cron.py` builds on it for CronJobs. Both learn a controller's next step from
`dry_reconcile.py`, which calls the controller's own code without acting.

    autoscaler        why a HorizontalPodAutoscaler does not scale
    host_paths        finds data in hostPath volumes, which no backup has
    rollout_remedies  remedies for a Deployment whose old pods keep its new ones from starting
    shared_database   finds two database servers that write to the same folder of a PVC
"""
