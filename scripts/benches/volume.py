"""`wherry volume move` against `tar` over TLS between the same two nodes of a lab; needs root.

Both end with the files on the disk. The move also reads its copy again, to compare it. The memory
of command, agents and API server is measured for a tenth of the size, and then for all of it.
The disk needs room for three times the size.
"""

import argparse
import os
import shlex
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from _report import Report, wait_until

from lablib import state
from lablib.processes import Processes
from support.clusters.lab import running_lab
from support.clusters.volumes import Volumes
from support.file_trees import many

WATCHED = (("node-1", "agent"), ("node-2", "agent"), ("master-1", "apiserver"))
PORT = 7443


def peak_mb(pid: int) -> float:
    """Return the most resident memory that a process has had; 0 if it has ended."""
    text = Path(f"/proc/{pid}/status").read_text().partition("VmHWM:")[2]
    return int(text.split()[0]) / 1024 if text else 0.0


def run(volume: Volumes, *arguments: str | Path) -> tuple[float, float]:
    """Return the seconds and the peak memory of a command."""
    os.sync()
    began = time.perf_counter()
    peak = 0.0
    with volume.start(*arguments) as command:
        while command.poll() is None:
            peak = max(peak, peak_mb(command.pid))
            time.sleep(0.05)
        if command.returncode:
            raise SystemExit(command.communicate()[0])
    return time.perf_counter() - began, peak


def tar_over_tls(volume: Volumes, source: Path, work: Path) -> float:
    """Return the seconds of `tar -c` on node-1, piped over TLS into `tar -x` and `sync` on
    node-2.
    """
    layout = state.running(volume.lab.name)
    one, two = (["ip", "netns", "exec", layout.netns(layout.host(n))] for n in ("node-1", "node-2"))
    pem = str(work / "tls.pem")
    target = work / "tar"
    key = ["-newkey", "ed25519", "-nodes", "-keyout", pem, "-out", pem, "-subj", "/CN=bench"]
    subprocess.run(["openssl", "req", "-x509", *key], check=True, capture_output=True)
    target.mkdir()
    address = str(layout.address(layout.host("node-2")))
    pipe = [sys.executable, str(Path(__file__).with_name("_tls_pipe.py")), address, str(PORT)]
    receive = f"{shlex.join([*pipe, pem])} | tar -x && sync -f ."
    send = f"tar -C {shlex.quote(str(source))} -c . | {shlex.join(pipe)}"
    with subprocess.Popen([*two, "sh", "-c", receive], cwd=target) as receiver:
        listens = [*two, "ss", "-Hltn", f"sport = {PORT}"]
        wait_until(lambda: bool(subprocess.check_output(listens)), within_s=30, what="a listener")
        os.sync()
        began = time.perf_counter()
        subprocess.run([*one, "sh", "-c", send], check=True)
        if receiver.wait():
            raise SystemExit("tar has failed")
        return time.perf_counter() - began


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--megabytes", type=int, default=5000)
    parser.add_argument("--files", type=int, default=200_000)
    parser.add_argument("--json", type=Path)
    arguments = parser.parse_args()
    report = Report("volume")
    with running_lab("--masters", "1", "--nodes", "2", "--no-demo") as (lab, _):
        volume = Volumes(lab, "default")
        layout = state.running(lab.name)
        peaks = []
        pids = {f"{p} of {h}": Processes(layout).state(layout.host(h), p)[0] for h, p in WATCHED}
        runs = dict[str, tuple[float, float]]()
        tar_s = 0.0
        for name, part in (("tenth", 10), ("all", 1)):
            with tempfile.TemporaryDirectory(dir=layout.data) as directory:
                work = Path(directory)
                many(work / "in", arguments.files // part, arguments.megabytes * 10**6 // part)
                runs = {
                    "import": run(volume, "import", name, work / "in", "--create", "--node=node-1")
                }
                shutil.rmtree(work / "in")
                tar_s = tar_over_tls(volume, volume.directory(name), work)
                shutil.rmtree(work / "tar")
                runs["move"] = run(volume, "move", name, "--to", "node-2", "--yes")
                runs["export"] = run(volume, "export", name, work / "out")
            peaks.append({verb: mb for verb, (_, mb) in runs.items()})
            peaks[-1] |= {process: peak_mb(pid or 0) for process, pid in pids.items()}
        for verb, (seconds, _) in runs.items():
            report.add(f"wherry volume {verb}", seconds, "s")
        report.add("tar over TLS", tar_s, "s")
        report.add("move: ratio", runs["move"][0] / tar_s, "x", "<= 1.5")
        for process, mb in peaks[1].items():
            report.add(f"peak memory, {process}", mb, "MB")
            report.add("  ratio to a tenth of the size", mb / peaks[0][process], "x", "<= 1.25")
    return report.finish(arguments.json)


if __name__ == "__main__":
    sys.exit(main())
