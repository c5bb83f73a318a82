"""`wherry rotate` on a master whose store the rotation is just restarting."""

import asyncio
from random import Random

import pytest

from support import virtual_loop
from wherry.api.errors import ConfigError
from wherry.client.clock import SystemClock
from wherry.machine.lock import LockHolder, lock_data_directory
from wherry.machine.rotation.coordinator import open_rotation


@pytest.mark.parametrize(
    ("processes", "said"),
    [({"store": 2382}, "not the key of ca.crt"), ({"agent": 10248}, "run this on a master")],
)
def test_rotate_waits_for_the_store_socket_only_on_a_running_master(tmp_path, processes, said):
    """With the socket, the command gets as far as the keys, which this directory lacks."""

    async def main():
        asyncio.get_running_loop().call_later(10, (tmp_path / "store.sock").touch)
        async with open_rotation(tmp_path, print, clock=SystemClock(), rng=Random(0)):
            pass

    with lock_data_directory(tmp_path, "wherry up") as held:
        held.write_holder(LockHolder("wherry up", 1, health_ports=processes))
        with pytest.raises(ConfigError, match=said):
            virtual_loop.run(main())
