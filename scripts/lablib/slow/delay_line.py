"""Joins two new TAP devices with delay and loss, for a kernel without netem.

    delay_line.py DEVICE DEVICE DELAY_S LOSS MTU

The program returns when the devices exist, and leaves a process that ends when one is deleted.
"""

import fcntl
import os
import select
import struct
import sys
import time
from collections import deque
from contextlib import suppress
from random import SystemRandom
from typing import Final

_TUNSETIFF: Final = 0x400454CA
_TAP_WITHOUT_HEADER: Final = 0x0002 | 0x1000
_ETHERNET_BYTES: Final = 14
_MAX_FRAMES: Final = 20_000


def create_tap(name: str) -> int:
    tap = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(tap, _TUNSETIFF, struct.pack("16sH22x", name.encode(), _TAP_WITHOUT_HEADER))
    return tap


def forward(one: int, other: int, delay_s: float, loss: float, mtu: int) -> None:
    """Pass frames both ways until a read fails."""
    under_way: deque[tuple[float, int, bytes]] = deque()
    rng = SystemRandom()
    while True:
        wait_s = max(0.0, under_way[0][0] - time.perf_counter()) if under_way else None
        readable, _, _ = select.select([one, other], [], [], wait_s)
        now = time.perf_counter()
        for tap in readable:
            frame = os.read(tap, 1 << 16)
            fits = len(frame) <= mtu + _ETHERNET_BYTES and len(under_way) < _MAX_FRAMES
            if fits and rng.random() >= loss:
                under_way.append((now + delay_s, other if tap == one else one, frame))
        while under_way and under_way[0][0] <= now:
            with suppress(OSError):  # the device is not up yet
                os.write(*under_way.popleft()[1:])


def main(near: str, far: str, delay_s: str, loss: str, mtu: str) -> None:
    taps = create_tap(near), create_tap(far)
    if os.fork() == 0:
        os.setsid()
        os.closerange(0, 3)
        with suppress(OSError):
            os.nice(-10)  # a busy machine must not add to the delay
        with suppress(OSError):
            forward(*taps, float(delay_s), float(loss), int(mtu))


if __name__ == "__main__":
    main(*sys.argv[1:])
