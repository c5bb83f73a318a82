"""Three masters, and an owner who reads `wherry status` and does what it says."""

import json
import re
import shlex
import shutil
from typing import Any

from support.clusters.master_hosts import Machines
from support.waiting import until

MASTERS = ("m1", "m2", "m3")
API_ADDRESS = "192.168.78.100"


class Owner:
    """m1 to m3 are masters with one `--api-address`; m4 is a spare machine."""

    def __init__(self, made: Machines) -> None:
        self.made = made
        made.patience_s = 600  # a rotation waits twice for pods
        self.start("m1")
        self.when_alone = made.data("m1-alone")
        shutil.copytree(made.data("m1") / "store", self.when_alone / "store")
        shutil.copy(made.data("m1") / "cluster.yaml", self.when_alone)
        made.become_master("m2", "m1")
        made.become_master("m3", "m1")

    def start(self, name: str, *flags: str, **how: Any) -> None:
        own = ("--role", "master", "--name", name, "--address", self.made.address(name))
        self.made.up(name, *own, "--api-address", API_ADDRESS, *flags, **how)

    def restart(self, name: str, *flags: str) -> None:
        self.made.stop(name)
        self.start(name, *flags)

    def fail_to_start(self, name: str, *flags: str) -> None:
        self.start(name, *flags, ready=False)
        self.await_refusal(name)

    def await_refusal(self, name: str) -> None:
        assert self.made.running[name].wait(self.made.patience_s) == 2, self.made.log(name)
        del self.made.running[name]

    def block(self, name: str, match: str) -> None:
        """Drop the packets that arrive at a machine and fit an nftables match."""
        self.made.shell(name, f"nft add rule ip cut input {match} drop")

    def status(self, name: str) -> str:
        """Return the report; its first word and the exit code must agree."""
        done = self.made.run(name, "status", "--data-dir", str(self.made.data(name)))
        word = ("OK", "WARNING", "CRITICAL", "UNKNOWN")[done.returncode]
        assert (done.stdout.partition(":")[0], done.stderr) == (word, ""), done.stdout + done.stderr
        return done.stdout

    def report(self, name: str) -> dict[str, Any]:
        """Return the report for programs."""
        done = self.made.run(name, "status", "--data-dir", str(self.made.data(name)), "-o", "json")
        found: dict[str, Any] = json.loads(done.stdout)
        assert found["exitCode"] == done.returncode
        return found

    def line(self, name: str, fragment: str) -> str:
        """Wait for a line that is not ok and has `fragment`, in which `…` is any text."""
        pattern = ".*".join(re.escape(part.strip()) for part in fragment.split("…"))
        return self._wait(name, rf"^(WARNING|CRITICAL) .*{pattern}.*$")

    def well(self, *names: str) -> None:
        for name in names or MASTERS:
            self._wait(name, r"\AOK: ")

    def well_but_two(self, *names: str) -> None:
        """Wait until the only row that is not ok says that two masters can lose none."""
        others = r"(ok .*\n)*"
        for name in names:
            self._wait(name, rf"\AWARNING: .*\n{others}WARNING +members .*a third.*\n{others}\Z")

    def _wait(self, name: str, pattern: str) -> str:
        last = ""

        def look() -> re.Match[str] | None:
            nonlocal last
            last = self.status(name)
            return re.search(pattern, last, re.MULTILINE)

        try:
            found = until(look, f"{pattern} on {name}", timeout_s=120)
        except AssertionError as error:
            raise AssertionError(f"{error}\n{last}") from error
        if not pattern.startswith(r"\A"):
            print(f"$ wherry status  # on {name}\n{last}")
        return found[0]

    def follow(self, line: str, name: str, fragment: str) -> str:
        """Run `wherry status` on the machine to which a line sends the owner."""
        assert re.search(rf"run 'wherry status' on [m\d, ]*{name}", line), line
        return self.line(name, fragment)

    def type(self, name: str, line: str, beginning: str) -> None:
        """Run the quoted command of a line that has this beginning."""
        found = re.search(rf"'({re.escape(beginning)} [^']+)'", line)
        assert found, line
        words = shlex.split(found[1])
        if words[:2] == ["wherry", "up"]:
            self.made.start(name, words[1:])
        else:
            self.made.shell(name, found[1])
