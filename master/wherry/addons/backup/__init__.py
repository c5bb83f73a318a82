"""The add-on `backup`: saves every claim and the masters' archive with restic (ADR 148).

master.py         the loop on the leading master; the problems that `wherry status` shows
task_queue.py     which tasks run, and why the others wait
schedule.py       which tasks are made; `views.py` says where a claim's files are
save.py           one backup, `restore.py` one restore, `verify.py` one trial; `task_attempt.py` is shared
copy_pods.py      the pods that copy a directory; their script is `copy.sh`
periodic_jobs.py  retention and the check, and the masters' archive
backup_runs.py    the repository's snapshots as runs; which of them retention keeps
restic.py         the program restic on the master
"""
