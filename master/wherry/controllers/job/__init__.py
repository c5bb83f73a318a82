"""The controllers of Jobs and CronJobs.

Begin with `controller.py`, which runs a Job's pods until enough have succeeded or too many have
failed. It uses these modules:

    pod                     builds a Job's pods, and reads their indexes and failures
    pod_counting            counts each ended pod exactly once
    failure_success_policy  evaluates `podFailurePolicy` and `successPolicy`
    backoff                 the delay before a failed pod is replaced
    indexes                 sets of completion indexes, such as `0-3,7`
    views                   the fields of Jobs and CronJobs

The other modules are controllers of their own:

    cron_job            creates a Job for each time of a CronJob's schedule
    ttl_after_finished  deletes Jobs some time after their end
    orphans             removes the tracking finalizer from pods whose Job is gone or has ended
"""
