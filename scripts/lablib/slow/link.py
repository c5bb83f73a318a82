"""Puts a slow link between a host and its bridge: rate, queue, delay, loss and MTU.

    br0 --- near ==== far --- a bridge of its own --- the host's port

The host itself sees no change, as with a slow hop behind its router. `near` and `far` are a veth
pair with netem and a token bucket on each end. Without netem they are TAP devices that
`delay_line.py` joins.
"""

import sys
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from lablib.shell import attempt, in_netns, run

FULL_MTU: Final = 1500


@dataclass(frozen=True, slots=True)
class LinkShape:
    """What happens in each direction. `rate` is as tc writes it, such as 10mbit; "" is no limit.

    Packets above `mtu` vanish without an ICMP message.
    """

    rate: str = ""
    delay_ms: float = 0
    loss_percent: float = 0
    queue_ms: int = 100
    mtu: int = FULL_MTU

    def __str__(self) -> str:
        parts = (
            self.rate and f"{self.rate} with a queue of {self.queue_ms} ms",
            self.delay_ms and f"{self.delay_ms:g} ms delay",
            self.loss_percent and f"{self.loss_percent:g} % loss",
            self.mtu != FULL_MTU and f"MTU {self.mtu}",
        )
        return ", ".join(str(part) for part in parts if part)


@dataclass(frozen=True, slots=True)
class BridgePort:
    """A host's port at the bridge `br0` of a network namespace."""

    netns: str
    name: str

    def slow_down(self, shape: LinkShape) -> None:
        """Give the link this shape, in place of an earlier one.

        Raises:
            LabError: a step failed; the link is then fast.
        """
        self.restore()
        near, far, bridge = self._devices
        try:
            self._ip("link", "add", bridge, "type", "bridge", "forward_delay", "0")
            self._create_ends(shape)
            self._ip("link", "set", near, "master", "br0", "up")
            self._ip("link", "set", far, "master", bridge, "up")
            self._ip("link", "set", bridge, "up")
            self._ip("link", "set", self.name, "master", bridge)
        except BaseException:
            self.restore()
            raise

    def restore(self) -> None:
        """Make the link fast again; the delay line ends with its devices."""
        if self.is_slow:
            self._ip("link", "set", self.name, "master", "br0")
            for device in self._devices:
                attempt(["ip", "-n", self.netns, "link", "delete", device])

    @property
    def is_slow(self) -> bool:
        return attempt(["ip", "-n", self.netns, "link", "show", self._devices[2]]).returncode == 0

    @property
    def _devices(self) -> tuple[str, str, str]:
        return f"{self.name}.n", f"{self.name}.f", f"{self.name}.b"

    def _create_ends(self, shape: LinkShape) -> None:
        near, far, bridge = self._devices
        delays = bool(shape.delay_ms or shape.loss_percent)
        netem = ("netem", "limit", "100000")
        uses_netem = delays and attempt(self._qdisc(bridge, "root", *netem)).returncode == 0
        if delays and not uses_netem:
            self._start_delay_line(shape)
        else:
            # Unless it is segmented, a packet of 64 KB would pass any MTU, and be lost as one.
            options = ("mtu", str(shape.mtu), "gso_max_segs", "1")
            self._ip("link", "add", near, *options, "type", "veth", "peer", "name", far, *options)
        for end in (near, far):
            if uses_netem:
                effects = ("delay", f"{shape.delay_ms:f}ms", "loss", f"{shape.loss_percent:f}%")
                run(self._qdisc(end, "root", "handle", "1:", *netem, *effects))
            if shape.rate:
                parent = ("parent", "1:1") if uses_netem else ("root",)
                bucket = ("rate", shape.rate, "burst", "16k", "latency", f"{shape.queue_ms}ms")
                run(self._qdisc(end, *parent, "tbf", *bucket))

    def _start_delay_line(self, shape: LinkShape) -> None:
        program = Path(__file__).with_name("delay_line.py")
        numbers = (shape.delay_ms / 1000, shape.loss_percent / 100, shape.mtu)
        command = [sys.executable, "-I", str(program), *self._devices[:2], *map(str, numbers)]
        run(in_netns(self.netns, command), advice="delay and loss need netem or /dev/net/tun")

    def _ip(self, *arguments: str) -> None:
        run(["ip", "-n", self.netns, *arguments])

    def _qdisc(self, device: str, *arguments: str) -> list[str]:
        return ["tc", "-n", self.netns, "qdisc", "add", "dev", device, *arguments]
