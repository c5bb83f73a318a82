"""QEMU's command line, and whether the processor can help. Pure.

Without hardware virtualisation QEMU translates every instruction (TCG): ten to fifteen times
slower, and still a real kernel. What is set here for that case was measured: a clock that the
kernel trusts (it would take one that traps on every read), no work against side channels that an
emulated processor does not have, and page tables of four levels instead of five.
"""

import re
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from vmlib.layout import Guest, Layout

MEMORY_MB: Final = 1536
"""As in the Vagrantfile."""

MEMORY: Final = "paused.memory"
"""The file of an image that holds the memory of a machine that has booted."""
MEMORY_CPUS: Final = "paused.cpus"
"""The file with the number of that machine's processors; without it there were two."""

_KERNEL: Final = "root=/dev/vda rw console=ttyS0 net.ifnames=0 biosdevname=0"
_EMULATED: Final = (
    "tsc=reliable clocksource=tsc mitigations=off no5lvl nowatchdog"
    " systemd.default_timeout_start_sec=900"
)


@dataclass(frozen=True, slots=True)
class Accelerator:
    """How a machine's processors run."""

    name: str
    flags: Sequence[str]
    kernel: str = ""


KVM: Final = Accelerator("kvm", ("-accel", "kvm", "-cpu", "host"))
EMULATION: Final = Accelerator(
    "emulation",
    ("-accel", "tcg,thread=multi,tb-size=512", "-cpu", "max,la57=off"),
    _EMULATED,
)


def accelerator(cpuinfo: str, *, kvm_opens: bool) -> Accelerator:
    """KVM where it works.

    /dev/kvm alone says little: a machine that is virtual itself may have it although its
    processor cannot virtualise, and QEMU would then hang.
    """
    flags: set[str] = set()
    for line in cpuinfo.splitlines():
        if line.startswith("flags"):
            flags.update(line.partition(":")[2].split())
            break
    return KVM if kvm_opens and flags & {"vmx", "svm"} else EMULATION


def command(
    layout: Layout, guest: Guest, how: Accelerator, cpus: int, *, resume: bool = False
) -> list[str]:
    """The command line of one machine; with `resume` it goes on from the image's saved memory.

    eth0 is QEMU's own network, with the same address on every machine as with VirtualBox. It leads
    nowhere (`restrict=on`) but from 127.0.0.1 to sshd. eth1 is plugged into the bridge.
    """
    nat = f"user,id=nat,restrict=on,hostfwd=tcp:127.0.0.1:{guest.ssh_port}-:22"
    return [
        *("qemu-system-x86_64", "-name", guest.name, "-machine", "q35,hpet=off"),
        *how.flags,
        *("-smp", str(cpus), "-m", str(MEMORY_MB)),
        *("-nodefaults", "-no-user-config", "-display", "none"),
        *("-serial", f"file:{layout.console(guest)}"),
        *("-monitor", f"unix:{layout.monitor(guest)},server=on,wait=off"),
        *("-kernel", str(layout.image / "vmlinuz"), "-initrd", str(layout.image / "initrd.img")),
        *("-append", f"{_KERNEL} {how.kernel}".strip()),
        *("-drive", f"file={layout.disk(guest)},if=virtio,cache=unsafe,discard=unmap"),
        *("-device", "virtio-rng-pci"),
        # A kernel that panics ends QEMU, and with it every ssh command that waits for the machine.
        *("-device", "pvpanic-pci"),
        # The kept memory is that of a paused machine; one that resumes from it is to run.
        *("-global", "migration.store-global-state=off"),
        *("-netdev", nat, "-device", "virtio-net-pci,netdev=nat,mac=52:54:00:12:34:56"),
        *("-netdev", f"tap,id=lan,ifname={tap(guest)},script=no,downscript=no"),
        *("-device", f"virtio-net-pci,netdev=lan,mac={mac(guest)}"),
        # A machine that goes on from the same memory as another one is told to draw new random
        # numbers.
        *("-device", "vmgenid,guid=auto"),
        *(("-incoming", f"exec:cat {layout.image / MEMORY}") if resume else ()),
    ]


def can_resume(image: Path, cpus: int) -> bool:
    """Whether the image has the memory of a machine with as many processors; QEMU loads no
    other.
    """
    counted = image / MEMORY_CPUS
    saved_cpus = int(counted.read_text()) if counted.exists() else 2
    return (image / MEMORY).exists() and saved_cpus == cpus


def panic(console: str) -> str | None:
    """Return the reason of the kernel panic in a console's text, None if there is none."""
    found = re.search(r"Kernel panic - not syncing: ([^\r\n]+)[\r\n]", console)
    return found[1] if found else None


def mac(guest: Guest) -> str:
    """The hardware address of the machine's eth1."""
    return f"52:54:00:56:00:{guest.number:02x}"


def tap(guest: Guest) -> str:
    """The device of the bridge that is the machine's eth1."""
    return f"tap{guest.number}"
