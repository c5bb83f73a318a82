"""Saves the settings of Wherry's own containerd in a backup; `wherry install` puts them back.

Without its registry mirror, a restored cluster may be unable to start any pod. `wherry restore`
writes only in the data directory, so the files wait in `files/etc/wherry` for `wherry install`.
"""

from pathlib import Path

from wherry.machine import lock
from wherry.machine.backup.contents import OUTSIDE, Flags
from wherry.machine.install import paths, steps


def to_save(flags: Flags) -> list[Path]:
    """Return the containerd settings to back up; [] unless `flags` select Wherry's containerd."""
    if flags.get("runtime-endpoint") != paths.OWN_ENDPOINT:
        return []
    places = (paths.CERTS, paths.DROP_INS, paths.CONTAINERD_CONFIG)
    return [path for path in places if path.exists()]


def put_back(directory: Path) -> list[steps.Step]:
    """Return the install steps that copy restored containerd settings which this machine lacks.

    There are steps only between `wherry restore` and the next start. `containerd.toml` is not
    copied: it has the old machine's paths and cgroup driver.
    """
    found: list[steps.Step] = []
    if lock.last_holder(directory).command != "wherry restore":
        return found
    for folder in (paths.CERTS, paths.DROP_INS):
        saved = directory / f"{OUTSIDE}{folder}"
        for path in sorted(saved.rglob("*")):
            place = folder / path.relative_to(saved)
            if not path.is_file() or place.exists():
                continue
            if place == paths.MIRROR:  # recorded as Wherry's, so that --registry-mirror changes it
                found.append(steps.Write(place, path.read_text(errors="replace"), 0o600))
            else:
                found.append(steps.Run(("install", "-D", "--mode=600", str(path), str(place))))
    return found
