"""The machines of `scripts/vm` boot, and a kernel panic costs only another boot."""

import secrets
from collections.abc import Iterator

import pytest

from lablib.steps import Steps, consoles
from vmlib import bringup, teardown
from vmlib.layout import MASTER, Layout
from vmlib.machine import KernelPanicError, Machine

CRASH = ("sh", "-c", "touch /root/first-boot; sync; echo c > /proc/sysrq-trigger")


@pytest.fixture
def layout() -> Iterator[Layout]:
    made = Layout(f"t{secrets.token_hex(3)}")
    try:
        bringup.prepare(made, Steps(consoles()[0]))
        yield made
    finally:
        teardown.destroy(made)


def test_a_machine_boots(layout: Layout) -> None:
    machine = bringup.machine(layout, MASTER)
    machine.boot(pytest.fail, Machine.settle)
    assert machine.run("hostname") == "master\n"
    assert "Call Trace" not in machine.run("dmesg")


def test_a_machine_whose_kernel_panics_is_booted_anew(layout: Layout) -> None:
    machine = bringup.machine(layout, MASTER)
    said = []
    boots = []

    def crash_once(one: Machine) -> None:
        boots.append(one.boot_id())
        if len(boots) == 1:
            one.run(*CRASH)

    machine.boot(said.append, crash_once)

    [warning] = said
    assert warning.startswith("the kernel of master panicked: sysrq triggered crash; booting it")
    assert len(set(boots)) == 2, "the second boot went on from the kept memory"
    assert machine.attempt("test", "-e", "/root/first-boot").returncode == 1

    machine.wait_for_systemd()
    with pytest.raises(KernelPanicError, match="sysrq triggered crash"):
        machine.run(*CRASH)
