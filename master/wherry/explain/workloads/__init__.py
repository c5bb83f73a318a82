"""Explains why a Deployment, Job, CronJob or autoscaler makes no progress."""
