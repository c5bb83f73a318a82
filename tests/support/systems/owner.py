"""What the tests of the pages for owners do and observe between the commands of a page."""

import json
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial

from lablib.waiting import until
from support.systems.pages import Page, eventually
from support.systems.system import System
from vmlib.layout import Guest

M1, M2, M3 = (Guest(f"m{number}", 10 + number) for number in (1, 2, 3))
SOCKET = "--socket=/var/lib/wherry/store.sock"
SERVICE = {"wherry up*": "the service runs it; tests/netns/machine/test_masters*.py type it"}
PIPX = {"pipx run ...": "the test of machines.md runs it; here an unpacked wheel stands for it"}


def wait(condition: Callable[[], object], what: str) -> None:
    until(condition, what, timeout_s=300, interval_s=2)


def write(system: System, path: str, text: str) -> None:
    system.run("sh", "-c", 'umask 077; mkdir -p "${0%/*}"; cat > "$0"', path, stdin=text)


def members(master: System) -> dict[str, str]:
    """Return the id of each voter, by its name."""
    rows = (
        line.split(", ")
        for line in master.run("wherry", "store", "member", "list", SOCKET).splitlines()
    )
    return {name: number for number, _, name, _, learner in rows if learner == "false"}


def has_voters(master: System, *names: str) -> None:
    wait(lambda: sorted(members(master)) == list(names), f"the voters {names}")


def master_token(master: System) -> str:
    return master.run("wherry", "token", "create", "--role=master").strip()


@contextmanager
def joining_again(page: Page, *masters: System) -> Iterator[None]:
    """Type `wherry join --again` on these masters; the block runs while the commands wait."""
    with ThreadPoolExecutor() as terminals:
        joins = [terminals.submit(page.type, each, "wherry join --again") for each in masters]
        for each in masters:
            state = partial(each.attempt, "systemctl", "is-active", "wherry")
            wait(lambda state=state: state().stdout == "inactive\n", "the stop")
        try:
            yield
        except BaseException:
            for each in masters:  # they would wait for an hour
                each.attempt("pkill", "-f", "wherry join --again$")
            raise
        for join in joins:
            join.result()


def note(master: System, name: str) -> None:
    """Write to the store, which takes a majority."""
    manifest = json.dumps({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}})
    wait(lambda: master.kubectl("apply", "--validate=false", "-f-", stdin=manifest), "a write")


def notes(master: System) -> set[str]:
    listed = eventually(master, "get", "configmaps", "-ojsonpath={.items[*].metadata.name}")
    return set(listed.split()) - {"kube-root-ca.crt"}


def run_pod(master: System, name: str, image: str = "busybox") -> None:
    eventually(master, "run", name, f"--image={image}", "--restart=Never", "--", "echo", "it runs")
    assert eventually(master, "logs", name) == "it runs\n"


def move(system: System, address: str) -> None:
    old = f"{system.guest.address}/24"
    script = (
        f"ip addr del {old} dev eth0; ip addr add {address}/24 dev eth0; "
        "ip route add default via 192.168.56.1"
    )
    system.run("sh", "-ec", script)


def status(system: System) -> str:
    return system.attempt("wherry", "status").stdout
