"""What all stories do: take a step under the agents' death, run a command, and wait for calm."""

import shlex
import tempfile
import threading
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from random import Random

from support import forks
from support.clusters.hollow import HollowCluster
from support.lost_rows.site import Rest, Site
from support.waiting import until
from wherry.api import kinds as k

_RECONCILE_S = 0.3
_FORKING = threading.Lock()


@dataclass
class Teller:
    seed: int
    cluster: HollowCluster
    site: Site
    log: list[str] = field(default_factory=list)

    def __post_init__(self) -> None:
        self.name = self.site.name
        self.rest = Rest(self.cluster, self.name)
        self._rng = Random(self.seed)
        self._killer: threading.Timer | None = None

    def _after_step(self) -> None:
        raise NotImplementedError

    def _meanwhile(self) -> bool:
        """Play the programs beside Wherry once; tell whether they have changed anything."""
        raise NotImplementedError

    def _find_obstacle(self) -> str:
        """Return what is still on its way; "" if all is calm."""
        raise NotImplementedError

    def _check_starts(self) -> None:
        raise NotImplementedError

    def wait_for_nodes(self) -> None:
        labels = {"metadata": {"labels": self.site.selector}}
        for node in self.site.nodes:
            until(lambda name=node.name: self.rest.send("PATCH", k.NODE, name, labels), "the node")

    def take_steps(self, names: Sequence[str]) -> None:
        for name in names:
            self._do(getattr(self, name))

    def _do(self, step: Callable[[], None]) -> None:
        """Take a step, perhaps under the agents' death."""
        delay_s = 3 * self._rng.random()
        self._killer = None
        if self._rng.random() < 0.1:
            self.log.append("the agents are killed during the next step")
            self._killer = threading.Timer(delay_s, self.site.kill_agents)
            self._killer.start()
        try:
            step()
        finally:
            if self._killer:
                self._killer.join()
        self._after_step()

    def _check_nothing_erased(self, rows) -> None:
        erased = set(rows) - self.site.rows_on_disk().keys()
        assert not erased, f"{sorted(erased)} were erased"

    def _wait(self, condition: Callable[[], bool]) -> None:
        def holds() -> bool:
            time.sleep(_RECONCILE_S / 2)
            return condition()

        until(holds, "calm")

    def _settle(self) -> None:
        def is_calm() -> bool:
            self._obstacle = "the operator" if self._meanwhile() else self._find_obstacle()
            return not self._obstacle

        try:
            self._wait(is_calm)
        except AssertionError as error:
            raise AssertionError(f"no calm, because of {self._obstacle}") from error
        self._check_starts()

    def _run_through_deaths(self, words: list[str]) -> tuple[int, str]:
        """Run a command, and once more if it has failed in a step that kills the agents."""
        code, text = self._run(words)
        if code and self._killer:
            self._killer.join()
            code, text = self._run(words)
        return code, text

    def _run(self, words: list[str]) -> tuple[int, str]:
        """Run a `wherry` command, while the played programs go on."""
        self.log.append(f"$ wherry {shlex.join(words)}")
        flags = [f"-n{self.name}", f"--kubeconfig={self.cluster.kubeconfig}"]
        if words[0] == "undo":
            flags += ["--yes", "--timeout=0", f"--data-dir={self.cluster.directory}"]
        with tempfile.TemporaryFile("a+") as out:
            with _FORKING:
                process = forks.popen([*forks.WHERRY, *words, *flags], stdout=out, stderr=out)
            with process:
                try:
                    deadline = time.perf_counter() + forks.DEADLINE_S
                    while process.poll() is None:
                        assert time.perf_counter() < deadline, "the command does not end"
                        self._meanwhile()
                        time.sleep(_RECONCILE_S)
                finally:
                    process.kill()
                    out.seek(0)
                    self.log.append(f"{(text := out.read())}exit code {process.returncode}")
        assert "Traceback" not in text
        return process.returncode, text
