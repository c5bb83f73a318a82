"""Calls on volumes that block, in real threads."""

import asyncio
import threading
from pathlib import Path

import pytest

from wherry.agent.storage.projection import MountError
from wherry.agent.storage.volume_io_threads import VolumeThreads

DEAD = Path("/mnt/nas")
OTHER = Path("/mnt/disk")


def test_a_blocked_volume_has_one_daemon_thread_and_works_again_when_it_ends() -> None:
    answer = threading.Event()
    began = []

    def stat() -> str:
        began.append(threading.current_thread().daemon)
        answer.wait()
        return "answered"

    async def attempt(threads: VolumeThreads, volume: Path, function=stat) -> str:
        try:
            return await threads.call(volume, function)
        except MountError as error:
            await asyncio.sleep(0)  # the loops below must let the event loop turn
            return str(error)

    async def main() -> None:
        threads = VolumeThreads(blocked_s=0.05)
        said = await asyncio.gather(*(attempt(threads, DEAD) for _ in range(50)))
        assert set(said) == {"/mnt/nas has not answered for 0.05 s: check its file server or disk"}
        while not began or await attempt(threads, OTHER, lambda: "free") != "free":
            await asyncio.sleep(0)
        assert began == [True]
        answer.set()
        while await attempt(threads, DEAD) != "answered":
            pass

    try:
        asyncio.run(asyncio.wait_for(main(), 60))
    finally:
        answer.set()


def test_volume_thread_error_is_raised_to_the_caller(tmp_path: Path) -> None:
    with pytest.raises(FileNotFoundError):
        asyncio.run(VolumeThreads().call(tmp_path, (tmp_path / "missing").stat))
