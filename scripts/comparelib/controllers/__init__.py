"""`scripts/compare controllers`: kube-controller-manager and kube-scheduler as oracles.

Begin with `steps.py`, which has what can happen in a story, and go on to `player.py`.

    stories/        generates stories from a seed; a story is a list of steps
    control_planes  starts API server, controller manager and scheduler of both sides
    cluster         one side: requests, and each story's objects from watches
    kubelet         the statuses that a kubelet would write
    player          plays a story on both sides, and compares when they have settled
    snapshot        reduces objects to what must be equal, and lists the differences
    known           the lines and situations that docs/differences.md explains
    command         flags, repetition of stories that differ, and the report
"""
