"""Finds where a container writes outside of its volumes, for `wherry why`. The calls block."""

import os
import re
import stat
from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import islice
from pathlib import Path
from typing import Final

from wherry.api.objects.pod_network import Written

_MAX_ENTRIES: Final = 20_000
_MAX_DEPTH: Final = 12
_MAX_DIRECTORIES: Final = 20
_SCRATCH: Final = re.compile(
    r"^/(tmp|run|dev|etc|var/(tmp|run|log|cache|lib/(apt|dpkg|apk)))/|/(\.\w+|__pycache__|node_modules|site-packages)/"
)


def writable_layer(container_id: str, mountinfo: Iterable[str]) -> Path | None:
    """Return the `upperdir` of a container's root file system; None unless that is an overlay."""
    for line in mountinfo:
        if f"/{container_id}/rootfs " in line and (found := re.search(r"upperdir=([^,\s]+)", line)):
            return Path(found[1])
    return None


def _walk_sizes(root: Path) -> Iterator[tuple[str, int | None]]:
    """Yield (directory, size) for each file below `root`, and a size of None for other entries.

    The pod owns the tree, and may swap a directory for a link: `fwalk` does not follow it.
    """
    for path, folders, files, descriptor in os.fwalk(root):
        directory = path.removeprefix(str(root)) or "/"
        if directory.count("/") >= _MAX_DEPTH:
            folders.clear()
        yield directory, None
        for name in files:
            with suppress(FileNotFoundError):
                found = os.stat(name, dir_fd=descriptor, follow_symlinks=False)
                yield directory, found.st_size if stat.S_ISREG(found.st_mode) else None


def is_empty(volume: Path) -> bool:
    """Tell whether a directory is known to hold no file."""
    sizes = [size for _, size in islice(_walk_sizes(volume), 100)] if volume.is_dir() else []
    return 0 < len(sizes) < 100 and all(size is None for size in sizes)


def largest_written_dirs(container: str, layer: Path) -> list[Written]:
    """Return the largest directories of a writable layer, without those for temporary files."""
    sizes = Counter[str]()
    for directory, size in islice(_walk_sizes(layer), _MAX_ENTRIES):
        if size and directory.isprintable() and not _SCRATCH.search(f"{directory}/"):
            sizes[directory] += size
    return [Written(container, *each) for each in sizes.most_common(_MAX_DIRECTORIES)]
