"""Backup and restore of a claim against bare restic, and the memory of Wherry meanwhile.

Needs root.

One installed system saves to an S3 server on the same machine, or with `--folder` to its own disk.
Bare restic is the program of the pods' image, on the same directory, with an empty repository at
that place. A claim of a fiftieth of the size goes first, and gives the memory to compare with.

With `--busy`, a pod keeps writing to each claim. All files are new, so the node copies them all
before it pauses that pod.
"""

import argparse
import json
import os
import re
import sys
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import suppress
from functools import partial
from pathlib import Path

import psutil
from _report import Report

from lablib.images import restic
from lablib.shell import attempt, in_netns, run
from lablib.waiting import until
from support.systems.system import S3, S3_LOGIN, System, site
from vmlib.layout import MASTER

ADMIN = "KUBECONFIG=/var/lib/wherry/admin.kubeconfig"
LONG_S = 3600
FOLDER = "/var/backups/wherry"
WORKLOAD = """
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: NAME}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: v1
kind: Pod
metadata: {name: NAME}
spec:
  restartPolicy: Never
  terminationGracePeriodSeconds: 0
  containers: [{name: a, image: busybox, command: COMMAND, volumeMounts: [{name: a, mountPath: /a}]}]
  volumes: [{name: a, persistentVolumeClaim: {claimName: NAME}}]
"""  # noqa: E501


WRITER = '[sh, -c, "while sleep 0.01; do echo >> /a/log; done"]'


def directory_of(system: System, claim: str) -> Path:
    """Return where a claim's files are now; a restore moves them."""
    volumes = json.loads(system.run("env", ADMIN, "kubectl", "get", "pv", "-ojson"))["items"]
    [spec] = (each["spec"] for each in volumes if each["spec"]["claimRef"]["name"] == claim)
    return system.outside((spec.get("local") or spec["hostPath"])["path"])


def workload(name: str, command: str) -> str:
    """Return the manifests of a claim, and of a pod that runs `command` on it."""
    return WORKLOAD.replace("NAME", name).replace("COMMAND", command)


def filled_claim(system: System, name: str, size_bytes: int, files: int) -> Path:
    """Make a claim with files that neither compress nor repeat; return its directory."""
    kubectl = partial(system.run, "env", ADMIN, "kubectl")
    apply = partial(kubectl, "apply", "-f-", stdin=workload(name, '["true"]'))
    until(apply, "the claim", timeout_s=120, interval_s=1)
    until(
        lambda: "Completed" in kubectl("get", "pod", name), "its pod", timeout_s=300, interval_s=1
    )
    kubectl("delete", "pod", name)
    directory = directory_of(system, name)
    for number in range(files):
        folder = directory / str(number // 500)
        folder.mkdir(exist_ok=True)
        (folder / str(number)).write_bytes(os.urandom(size_bytes // files))
    os.sync()
    return directory


def memory_mb(system: System) -> Counter[str]:
    """Return the anonymous memory of the system's Python processes, and that of restic."""
    found: Counter[str] = Counter()
    for pid in system.pids():
        with suppress(psutil.NoSuchProcess):  # it has ended
            process = psutil.Process(pid)
            memory = process.memory_info()
            found[Path(process.exe()).name.partition("3")[0]] += (memory.rss - memory.shared) >> 20
    return found


def measured(system: System, action: Callable[[], object]) -> tuple[float, Counter[str]]:
    """Return the seconds that `action` takes, and the peaks of `memory_mb` meanwhile."""
    peak: Counter[str] = Counter()
    began = time.perf_counter()
    with ThreadPoolExecutor(1) as thread:
        done = thread.submit(action)
        while wait([done], timeout=0.5).not_done:
            peak |= memory_mb(system)
        done.result()
    return time.perf_counter() - began, peak


def main() -> int:
    """Measure and report."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--megabytes", type=int, default=1000)
    parser.add_argument("--files", type=int, help="default: 40 for each megabyte")
    parser.add_argument("--memory-only", action="store_true", help="without bare restic")
    parser.add_argument("--folder", action="store_true", help="save to a folder, not to S3")
    parser.add_argument("--busy", action="store_true", help="a pod writes during the backup")
    parser.add_argument("--json", type=Path)
    flags = parser.parse_args()
    size_bytes = flags.megabytes * 10**6
    files = flags.files or 40 * flags.megabytes
    report = Report("backup")
    with site() as here:
        here.serve_backups()
        system = here.boot(MASTER)
        system.install("--enable", "backup")
        login = [f"{name}={value}" for name, value in S3_LOGIN.items()]
        wherry = partial(system.run, "env", ADMIN, *login, "wherry", timeout_s=LONG_S)
        kubectl = partial(system.run, "env", ADMIN, "kubectl")
        system.run("mkdir", "-p", FOLDER)
        location = FOLDER if flags.folder else f"s3:{S3}/backups"
        wherry("recovery", "setup", location, "/root/recovery.yaml")
        wherry("volume", "backup", "--all")  # no nightly run is then due
        outside = system.outside(FOLDER) if flags.folder else location
        place = [f"RESTIC_REPOSITORY={outside}/bare", "RESTIC_PASSWORD=bare"]
        program = ["env", *login, *place, str(restic.program()), "--no-cache", "--quiet"]

        def bare(*arguments: str) -> None:
            run(in_netns(here.layout.netns, [*program, *arguments]), timeout_s=LONG_S)
            os.sync()  # Wherry's restore, too, ends when the files are on the disk

        def ours(verb: str, claim: str) -> tuple[float, Counter[str]]:
            is_written = flags.busy and verb == "backup"
            if is_written:
                kubectl("apply", "-f-", stdin=workload(claim, WRITER))
                kubectl("wait", "--for=condition=Ready", f"pod/{claim}", "--timeout=300s")
            result = measured(system, partial(wherry, "volume", verb, claim))
            if is_written:
                events = kubectl("get", "events", f"--field-selector=involvedObject.name={claim}")
                pause_s = float(re.findall(r"Paused for (\S+) s", events)[-1])
                report.add(f"pause of the {claim} claim's pod", pause_s, "s")
                kubectl("delete", "pod", claim)
            return result

        bare("init")
        filled_claim(system, "small", size_bytes // 50, max(1, files // 50))
        small = {verb: ours(verb, "small") for verb in ("backup", "restore")}
        directory = filled_claim(system, "large", size_bytes, files)
        copy = here.layout.data / "copy"
        floors = {
            "backup": partial(bare, "backup", str(directory)),
            "restore": partial(bare, "restore", "latest", f"--target={copy}"),
        }
        for verb, floor in floors.items():
            took_s, peak = ours(verb, "large")
            report.add(f"{verb} of {flags.megabytes} MB in {files} files", took_s, "s")
            report.add(f"{verb} of a fiftieth", small[verb][0], "s")
            if not flags.memory_only:
                os.sync()
                floor_s, _ = measured(system, floor)
                report.add(f"{verb} by bare restic", floor_s, "s")
                aim = "<= 1.5" if flags.busy else "<= 1.35"
                report.add(f"{verb}: against bare restic", took_s / floor_s, "x", aim)
            report.add(f"{verb}: peak memory of Wherry's processes", peak["python"], "MB")
            growth = peak["python"] / small[verb][1]["python"]
            report.add(f"{verb}: against that for a fiftieth", growth, "x", "<= 1.1")
            report.add(f"{verb}: peak memory of restic", peak["restic"], "MB")
        restored = directory_of(system, "large")
        differing = attempt(
            ["diff", "-rq", "--exclude=log", str(directory), str(restored)], timeout_s=LONG_S
        )
        report.add(
            "files that differ after the restore",
            len(differing.stdout.splitlines()) or differing.returncode,
            "",
            "<= 0",
        )
    return report.finish(flags.json)


if __name__ == "__main__":
    sys.exit(main())
