"""`wherry logs --grep` beside `zgrep` over the same archive, through a lab's API server and agent.

Needs root. The agent's own code archives generated logs of deleted pods in a lab with one node.
"""

import argparse
import random
import subprocess
import sys
import time
from pathlib import Path

import orjson
from _report import Report

from lablib import state
from support.clusters.lab import running_lab
from wherry.agent.logs.archive import ArchivePolicy, LogArchive
from wherry.agent.runtime.config import pod_ref
from wherry.agent.runtime.log_files import MAX_LOG_BYTES, LogFiles
from wherry.agent.spec.views import decode_pod
from wherry.api.log_search import SECOND, format_nano_time
from wherry.api.times import format_time
from wherry.client.clock import SystemClock

PATTERNS = ("panic", "status=50[23] .*ms=9", "(?i)timeout|refused")
"""They mean the same to RE2 and to `grep -P`, and match few lines."""
ROUNDS = 3


def sample(rng: random.Random) -> list[str]:
    """Return the texts of one log file: access lines, of which a few are errors."""
    texts = []
    for number in range(MAX_LOG_BYTES // 150):
        status = rng.choices((200, 404, 502), (990, 9, 1))[0]
        note = rng.choices(("served", "upstream Timeout", "panic"), (9994, 5, 1))[0]
        texts.append(
            f"level=info request={rng.getrandbits(64):016x} method=GET path=/api/items/{number} "
            f"status={status} bytes={rng.randrange(9999)} ms={rng.randrange(999)} msg={note}"
        )
    return texts


def fill(archive_root: Path, scratch: Path, pods: int, files: int) -> int:
    """Archive the logs of pods that ran side by side; return their size before compression."""
    clock = SystemClock()
    size = 0
    archive = LogArchive(archive_root, scratch, ArchivePolicy(), clock, lambda: 1 << 40)
    logs = LogFiles(scratch, archive.archive_file)
    texts = sample(random.Random(1))  # noqa: S311
    began_ns = int(clock.now() - 86400) * SECOND
    for number in range(pods):
        names = {"namespace": "default", "name": f"web-{number}", "uid": f"uid-{number}"}
        meta = {**names, "creationTimestamp": format_time(clock.now())}
        pod = decode_pod(orjson.dumps({"metadata": meta}))
        path = logs.path(pod_ref(pod), "main", 0)
        path.parent.mkdir(parents=True)
        archive.write_pod_metadata([pod])
        for file in range(files):
            first_ns = began_ns + file * len(texts) * 1_000_003 + number
            records = (
                f"{format_nano_time(first_ns + n * 1_000_003)} stdout F {text}\n"
                for n, text in enumerate(texts)
            )
            size += Path(f"{path}.{file}").write_text("".join(records))
        logs.remove_pod(pod.metadata.uid)
    return size


def timed(command: list[str]) -> tuple[float, int]:
    """Return the wall time of a command, and how many lines it printed."""
    began = time.perf_counter()
    printed = subprocess.run(command, check=True, stdout=subprocess.PIPE).stdout
    return time.perf_counter() - began, printed.count(b"\n")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--pods", type=int, default=20)
    parser.add_argument("--files", type=int, default=2, help="of 10 MiB, for each pod")
    parser.add_argument("--json", type=Path)
    arguments = parser.parse_args()
    report = Report("logs")
    with running_lab("--masters", "1", "--nodes", "1", "--no-demo") as (lab, _):
        layout = state.running(lab.name)
        data = layout.data_of(layout.host("node-1"))
        archive = data / "agent" / "log-archive"
        size = fill(archive, data / "scratch", arguments.pods, arguments.files)
        files = sorted(archive.glob("*/*.gz"))
        report.add("logs", size / 1e6, "MB")
        report.add("compressed", sum(file.stat().st_size for file in files) / 1e6, "MB")
        search = [sys.executable, "-m", "wherry.cli", "logs", "--kubeconfig", lab.kubeconfig]
        for pattern in PATTERNS:
            commands = [*search, "-e", pattern], ["zgrep", "-hP", pattern, *map(str, files)]
            rounds = [[timed(command) for command in commands] for _ in range(ROUNDS)]
            (ours, found), (theirs, expected) = (min(runs) for runs in zip(*rounds, strict=True))
            if found != expected:
                raise SystemExit(f"{pattern}: {found} lines, and zgrep has {expected}")
            report.add(f"{pattern} ({found} lines): wherry logs", ours, "s")
            report.add(f"{pattern}: zgrep", theirs, "s")
            report.add(f"{pattern}: ratio", ours / theirs, "x", "<= 1.7")
    return report.finish(arguments.json)


if __name__ == "__main__":
    sys.exit(main())
