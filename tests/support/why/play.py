"""Plays situations on a cluster: brings each about, asks why, runs what is printed, and asks again.

All situations run side by side, each in the namespace of its name. Each is a generator that yields
while it waits, so that one loop can let the cluster's time pass for all of them.
"""

import json
import os
import re
import subprocess
import time
from collections.abc import Callable, Generator, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import Any

from click.testing import CliRunner

from lablib.kubectl import QUICK_GO
from support.controllers.why_questions import made
from support.programs import CONDA_FORGE, missing
from wherry.api.errors import NotFoundError
from wherry.cli.why import command
from wherry.testing.client import Client

Json = dict[str, Any]
Steps = Generator[str, None, None]
_QUIET_TURNS = 4
_COMMAND = re.compile(r"^ +((?:kubectl|printf) (?:[^'\n]|'[^']*')*)$", re.MULTILINE)
_IN_A_SENTENCE = re.compile(r"\S (kubectl [a-z]+ -n .*?)\.$", re.MULTILINE)
_ONLY_WHERRY = re.compile(r"wherry [a-z]|--enable|\bagent\b|add-on|registries\.yaml", re.IGNORECASE)


@dataclass(frozen=True)
class Situation:
    """A state of a cluster, and what `wherry why ASK` must answer.

    Attributes:
        name: Also its namespace.
        ask: The arguments.
        reason: A reason that the answer must have; "" if all must stay quiet.
        says: Words of the answer's first line.
        objects: What is applied first.
        then: Is called once `settled` is fine or has that reason.
        settled: The arguments of that question, and the reason; by default `ask`.
        mended: Whether the answer prints a command, which must end the situation.
        ends: The states that may be left after the command.
        request: A path that is requested from the Ingress at each turn.
        also: Further words of the answer.
        never: Words that it must not have.
    """

    name: str
    ask: str
    reason: str
    says: str
    objects: Sequence[Json]
    then: "Callable[[World, str], object] | None" = None
    settled: tuple[str, str] = ("", "")
    mended: bool = True
    ends: tuple[str, ...] = ("fine",)
    request: str = ""
    also: Sequence[str] = ()
    never: Sequence[str] = ()


@dataclass
class World:
    """A cluster for situations; `tick` lets some of its time pass."""

    client: Client
    tick: Callable[[], object]
    lose: Callable[[str], object] = print
    """Makes a node unreachable."""
    request: Callable[[str, str], object] = print
    """Requests a path of a host from the ingress controller."""
    is_wherry: bool = True

    def apply(self, namespace: str, *objects: Json) -> None:
        for obj in objects:
            self.client.apply(obj, namespace=namespace)

    def why(self, namespace: str, words: str) -> str:
        arguments = [*words.split(), "-n", namespace, "--kubeconfig", str(self.client.kubeconfig)]
        return CliRunner().invoke(command, arguments, catch_exceptions=False).output


def reasons(document: Json) -> Iterator[str]:
    """Yield the reasons of all that is not fine in an answer, a list or a connection."""
    if document.get("state", "fine") != "fine" or document.get("reason") == "ScaledToZero":
        yield document.get("reason", "")
    for key in ("because", "problems", "steps"):
        for each in document.get(key, ()):
            yield from reasons(each)


def run(line: str) -> None:
    """Run a printed command as a user's shell would."""
    if not (CONDA_FORGE / "kubectl").exists():
        missing("kubectl 1.34", "run scripts/programs")
    environment = os.environ | QUICK_GO | {"PATH": f"{CONDA_FORGE}:{os.environ['PATH']}"}
    done = subprocess.run(
        ["sh", "-c", line],
        env=environment,
        capture_output=True,
        text=True,
        timeout=180,
        check=False,
    )
    assert done.returncode == 0, f"{line}\n{done.stderr}"


def _ask(world: World, each: Situation, words: str) -> Json:
    if each.request:
        for _ in range(3):
            world.request(f"{each.name}.example", each.request)
    try:
        return json.loads(world.why(each.name, f"{words} -o json"))
    except NotFoundError:
        return {"state": "gone"}


def _states(document: Json) -> set[str]:
    return {each["state"] for each in document.get("problems", [document])}


def _steps(world: World, each: Situation) -> Steps:
    world.client.apply(made("Namespace", each.name))
    while not world.client.get("serviceaccounts", namespace=each.name):
        yield "its ServiceAccount"
    world.apply(each.name, *each.objects)
    if each.then:
        words = each.settled[0] or each.ask
        reason = each.settled[1]
        while reason not in (
            *reasons(found := _ask(world, each, words)),
            "" if _states(found) <= {"fine"} else None,
        ):
            yield f"its beginning: {found}"
        each.then(world, each.name)
    if not each.reason:
        while not _states(found := _ask(world, each, each.ask)) <= set(each.ends):
            yield f"quiet: {world.why(each.name, each.ask)}"
        assert "broken" not in _states(_ask(world, each, ""))
        return
    while True:
        is_there = each.reason in reasons(found := _ask(world, each, each.ask))
        text = world.why(each.name, each.ask) if is_there else str(found)
        first = text if "--from" in each.ask else text.partition("\n")[0]
        commands = _COMMAND.findall(text)
        if (
            is_there
            and each.says in first
            and bool(commands) == each.mended
            and all(w in text for w in each.also)
        ):
            break
        yield f"{each.reason}, {each.says!r}, {each.also}:\n{text}"
    assert [words for words in each.never if words in text] == [], text
    assert world.is_wherry or not _ONLY_WHERRY.search(text), text
    assert text.count("Not checked") <= 1, text
    for line in _IN_A_SENTENCE.findall(text):
        run(f"{line} --kubeconfig {world.client.kubeconfig}")
    if commands:
        assert len(commands) == 1, text
        yield from _run_beside(commands[0])
        quiet = 0
        while quiet < _QUIET_TURNS:  # a container without a probe is ready before it crashes again
            found = _ask(world, each, each.ask)
            is_over = each.reason not in reasons(found) or "hint" in each.ends
            quiet = quiet + 1 if is_over and _states(found) <= set(each.ends) else 0
            yield f"the end after:\n{text}\nbut: {json.dumps(found)[:1500]}"


def _run_beside(line: str) -> Steps:
    """Run a command while the cluster's time passes: `kubectl delete` waits for the object's
    end.
    """
    with ThreadPoolExecutor(1) as thread:
        running = thread.submit(run, line)
        while not running.done():
            yield f"the end of {line}"
        running.result()


def play(
    world: World,
    situations: Sequence[Situation],
    patience_s: float = 240,
) -> None:
    """Play all situations to their end; fail if none ends for `patience_s`."""
    going = {each.name: _steps(world, each) for each in situations}
    assert len(going) == len(situations)
    waits: dict[str, str] = {}
    deadline = time.perf_counter() + patience_s
    while going and time.perf_counter() < deadline:
        for name, steps in list(going.items()):
            try:
                waits[name] = f"waits for {next(steps)}"
            except StopIteration:
                del going[name]
                waits.pop(name, None)
                deadline = time.perf_counter() + patience_s
            except AssertionError as error:
                del going[name]
                waits[name] = f"fails: {error}"
        world.tick()
    assert not waits, "\n\n".join(f"{name} {what}" for name, what in waits.items())
