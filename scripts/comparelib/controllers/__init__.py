"""`scripts/compare controllers`: kube-controller-manager and kube-scheduler as oracles.

stories/        seed -> stories; a story is a list of steps (`steps.py`)
control_planes  starts API server, controller manager and scheduler of both sides
cluster         one side: requests, and each story's objects from watches
kubelet         the statuses that a kubelet would write
player          plays a story on both sides, and compares when they have settled
snapshot        objects -> what must be equal -> differences, one line each
known           the lines and situations that docs/differences.md explains
command         flags, repetition of stories that differ, and the report
"""
