"""A lone master gets another address, as a container does at a restart."""

import secrets
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest

from lablib.shell import attempt, run
from support.waiting import until

OLD = "10.9.0.1"
NEW = "10.9.0.2"
NODE = "10.9.0.3"


@dataclass(frozen=True)
class Site:
    netns: str
    folder: Path

    def wherry(self, *arguments: str) -> list[str]:
        """Return its command line; `ip netns exec` gives it the namespace's /etc/hosts."""
        return ["ip", "netns", "exec", self.netns, sys.executable, "-m", "wherry.cli", *arguments]

    @contextmanager
    def up(self, name: str, *flags: str) -> Iterator[None]:
        command = self.wherry("up", f"--data-dir={self.folder / name}", "--runtime=hollow", *flags)
        with subprocess.Popen(command, stdout=subprocess.PIPE) as process:
            try:
                assert process.stdout.readline(), "it greets when it is ready"
                yield
            finally:
                process.terminate()

    @contextmanager
    def master(self, address: str) -> Iterator[None]:
        Path(f"/etc/netns/{self.netns}/hosts").write_text(f"127.0.0.1 localhost\n{address} m\n")
        with self.up("m", "--role=master", "--name=m", f"--address={address}"):
            yield

    def join(self, name: str, address: str) -> subprocess.CompletedProcess[str]:
        token = (self.folder / "m/join.token").read_text().strip()
        flags = (f"--dir={self.folder / name}", f"--name={name}", f"--address={address}")
        return attempt(self.wherry("join", token, "--server=https://m:6443", *flags), timeout_s=180)


@pytest.fixture(scope="module")
def moved(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    """The master at its new address, and a node that has joined it by its name at the old one."""
    site = Site(f"moved-{secrets.token_hex(3)}", tmp_path_factory.mktemp("moved"))
    with ExitStack() as stack:
        run(["ip", "netns", "add", site.netns])
        stack.callback(run, ["ip", "netns", "delete", site.netns])
        Path("/etc/netns", site.netns).mkdir(parents=True)
        stack.callback(shutil.rmtree, f"/etc/netns/{site.netns}")
        run(["ip", "-n", site.netns, "link", "set", "lo", "up"])
        for address in (OLD, NEW, NODE):
            run(["ip", "-n", site.netns, "address", "add", address, "dev", "lo"])
        with site.master(OLD):
            assert site.join("n1", NODE).returncode == 0
        stack.enter_context(site.master(NEW))
        yield site


@pytest.mark.release
def test_node_joined_by_host_name_follows_the_masters_new_address(moved: Site) -> None:
    assert "- m:6444\n" in (moved.folder / "n1/machine.yaml").read_text()
    known = moved.folder / "n1/apiservers"
    with moved.up("n1", "--ports-from=20000"):
        until(lambda: known.read_text().split() == [f"{NEW}:6444", "m:6444"], known)


def test_node_may_take_the_masters_old_address_but_not_its_current_one(moved: Site) -> None:
    assert "may not serve at" in moved.join("n2", NEW).stderr
    # The former address leaves the Endpoints of the Service kubernetes with its lease.
    until(lambda: moved.join("n3", OLD).returncode == 0, "a join", timeout_s=60)
