"""The cluster on the machines: who is in it, and stock kubectl against it."""

import json
import shutil
import sys
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final

from lablib import kubectl, state
from lablib.images import build, on_demand
from lablib.images import kubectl as kubectl_image
from lablib.images.recipes import Recipe
from lablib.processes import tail
from lablib.shell import attempt, in_netns, run
from lablib.waiting import until
from vmlib.layout import MASTER, OUTSIDE, REGISTRY, Guest, Layout
from vmlib.machine import Machine
from vmlib.programs import Programs
from wherry.machine.kubectl import fit

READY_S: Final = 1800
OUTSIDE_NAME: Final = "outside.example"
OUTSIDE_ADDRESS: Final = "192.0.2.7"
"""A name that the machines' DNS server knows, as a company's own server would."""
STATE: Final = "/var/lib/wherry"
"""Where provisioning keeps a machine's state."""
SLOW_MASTER: Final = (
    "--kube-scheduler-arg=no-leader-elect",
    "--kube-controller-manager-arg=no-leader-elect",
    "--kube-controller-manager-arg=node-monitor-grace-period=5m",
)
"""On an emulated processor a leader that fills its caches misses its Lease, and starts over for
ever.
"""
_REGISTRY_S: Final = 60
_TOKEN: Final = "/tmp/join.token"  # noqa: S105, S108  # a file on the virtual machine


@dataclass(frozen=True, slots=True)
class Kubectl(kubectl.Kubectl):
    """Stock kubectl, run in the machines' network."""

    netns: str

    @classmethod
    def on(cls, layout: Layout) -> "Kubectl":
        """Debian's build against these machines."""
        return cls(kubectl.debian_build(), layout.kubeconfig, layout.netns)

    def command(self, *arguments: str) -> list[str]:
        """The command line."""
        return in_netns(
            self.netns, [str(self.program), f"--kubeconfig={self.kubeconfig}", *arguments]
        )


def start_registry(layout: Layout, warn: Callable[[str], None]) -> None:
    """Serve the lab's images to the machines, instead of every public registry.

    `warn` is told if they are old ones.

    Raises:
        LabError: they cannot be made, or the registry does not start.
    """
    storage = layout.data / "images"
    config = layout.data / "registry.yml"
    with state.exclusive("images"):  # a lab may fill the cache or clean it up
        shutil.copytree(build.cached_storage(warn), storage)
    config.write_text(build.render_registry_config(storage, REGISTRY))
    programs = Programs(layout)
    programs.start("registry", ["docker-registry", "serve", str(config)])
    ask = in_netns(layout.netns, ["curl", "-sf", "-o", "/dev/null", f"http://{REGISTRY}/v2/"])
    until(
        lambda: attempt(ask).returncode == 0,
        "the start of the image registry",
        timeout_s=_REGISTRY_S,
        alive=partial(programs.check, "registry"),
        details=lambda: tail(layout.log("registry")),
    )
    _push(layout, kubectl_image.layout(), fit.REPOSITORY, fit.TAG)


def add_image(layout: Layout, recipe: Recipe) -> None:
    """Put one of the lab's larger images into the machines' registry.

    Raises:
        LabError: it cannot be built or pushed.
    """
    with on_demand.built(recipe) as (directory, tags):
        for tag in tags:
            _push(layout, directory, recipe.repository, tag)


def _push(layout: Layout, directory: Path, repository: str, tag: str) -> None:
    copy = ["skopeo", "copy", "--quiet", "--insecure-policy", "--dest-tls-verify=false"]
    places = f"oci:{directory}:{tag}", f"docker://{REGISTRY}/{repository}:{tag}"
    run(in_netns(layout.netns, [*copy, *places]))


def start_dns(layout: Layout) -> None:
    """Serve the machines' DNS: one name, and for all others the answer that there is none.

    Raises:
        LabError: it does not start.
    """
    zone = layout.data / "zone"
    # Both families: this server says that a name does not exist where only the type is missing.
    records = ("A", OUTSIDE_ADDRESS), ("AAAA", "2001:db8::7")
    zone.write_text("".join(f"{OUTSIDE_NAME}. 60 IN {kind} {to}\n" for kind, to in records))
    serve = [sys.executable, "-m", "dnslib.zoneresolver", "--zone", str(zone)]
    Programs(layout).start("dns", [*serve, "--address", str(OUTSIDE)])


def start_master_outside(layout: Layout) -> None:
    """Run a master on this machine, at its own speed, in the machines' network.

    Raises:
        LabError: it does not become ready.
    """
    directory = layout.data / "outside"
    wherry = [sys.executable, "-m", "wherry.cli", "up", "--role", "master"]
    where = ["--name", "outside", "--address", str(OUTSIDE), "--data-dir", str(directory)]
    programs = Programs(layout)
    programs.start("outside", [*wherry, *where])
    _adopt(layout, directory / "admin.kubeconfig", directory / "join.token")
    until(  # the token comes a moment after the API server is ready
        lambda: layout.token.exists() and Kubectl.on(layout)("get", "--raw", "/readyz"),
        "the master on this machine being ready, with a join token",
        timeout_s=READY_S,
        alive=partial(programs.check, "outside"),
        details=lambda: tail(layout.log("outside")),
    )


def provision_master(layout: Layout, machine: Machine) -> None:
    """Make a machine master and node, as the Vagrantfile does, and take its keys.

    Raises:
        LabError: provisioning failed.
    """
    flags = SLOW_MASTER if machine.emulated else ()
    machine.provision("master.sh", _settings(machine.guest), *flags)
    for file, name in ((layout.kubeconfig, "admin.kubeconfig"), (layout.token, "join.token")):
        file.touch(0o600)
        file.write_text(machine.run("cat", f"{STATE}/{name}"))


def provision_node(layout: Layout, machine: Machine, master: str) -> None:
    """Make a machine a node of the cluster, as the Vagrantfile does.

    Raises:
        LabError: provisioning failed.
    """
    machine.run("sh", "-c", f"umask 077; cat > {_TOKEN}", stdin=layout.token.read_text())
    machine.provision(
        "node.sh",
        {**_settings(machine.guest), "WHERRY_MASTER": master, "WHERRY_TOKEN_FILE": _TOKEN},
    )


def wait_for_nodes(layout: Layout, names: Sequence[str], *, timeout_s: float = READY_S) -> None:
    """Wait until these nodes are Ready.

    Raises:
        LabError: one is not; all conditions are in the details.
    """
    asking = Kubectl.on(layout)

    def conditions() -> str:
        found = asking.attempt("get", "nodes", "--output=json").stdout
        return json.dumps(
            {
                item["metadata"]["name"]: item["status"].get("conditions")
                for item in (json.loads(found)["items"] if found else ())
            },
            indent=1,
        )

    until(
        lambda: set(names) <= kubectl.taking_pods(asking),
        f"{', '.join(names)} being Ready",
        timeout_s=timeout_s,
        interval_s=5,
        details=conditions,
    )


def _settings(guest: Guest) -> dict[str, str]:
    return {
        "WHERRY_NAME": guest.name,
        "WHERRY_ADDRESS": str(guest.address),
        "WHERRY_MIRROR": REGISTRY,
        "WHERRY_TIMEOUT": str(READY_S),
    }


def _adopt(layout: Layout, kubeconfig: Path, token: Path) -> None:
    for link, target in ((layout.kubeconfig, kubeconfig), (layout.token, token)):
        link.symlink_to(target)


def master_address(*, outside: bool) -> str:
    """Where nodes find the master."""
    return str(OUTSIDE if outside else MASTER.address)
