"""Tells the backups of a trial restore from those of the real cluster. Pure.

A copy that was restored without `--rehearse` has the real cluster's PVCs and passwords, and writes
to the same location. So a master tags its snapshots with its generation, the store's cluster id,
which every restore changes. A real restore follows the earlier generation; a trial runs beside it:

    generation a   Mon Tue Wed Thu Fri
    generation b           Wed Thu            a went on, so b is a trial, and only b itself sees it
    generation c                       Sat    a has ended, so c is its heir

A lost master may come back for a night beside its heir. So a generation counts as real again once
it has outlived the earlier one by `_OUTLIVES_S`. Snapshots of earlier releases have no generation,
and decide nothing.
"""

from collections import defaultdict
from collections.abc import Sequence
from typing import Final

from wherry.addons.backup.backup_runs import ResticSnapshot

TAG: Final = "generation"
_OUTLIVES_S: Final = 36 * 3600.0


def without_trials(
    snapshots: Sequence[ResticSnapshot], own: str, now: float
) -> list[ResticSnapshot]:
    """Return the snapshots without those of trials other than the generation `own`."""
    times = defaultdict[str, list[float]](list)
    for each in snapshots:
        if (generation := each.tag_value(TAG)) and not each.is_future(now):
            times[generation].append(each.at)
    spans = sorted((min(found), max(found), name) for name, found in times.items())
    heirs: list[tuple[float, float]] = []
    beside = {}
    for first, last, name in spans:
        if heirs and first < heirs[-1][1]:
            beside[name] = last
        else:
            heirs.append((first, last))
    trials = {
        name
        for name, at in beside.items()
        if name != own and any(first < at < last + _OUTLIVES_S for first, last in heirs)
    }
    # A node saves the files, and gives them only the tag of their run.
    runs = {each.tag_value("run") for each in snapshots if each.tag_value(TAG) in trials} - {""}
    return [
        each
        for each in snapshots
        if each.tag_value(TAG) not in trials and each.tag_value("run") not in runs
    ]
