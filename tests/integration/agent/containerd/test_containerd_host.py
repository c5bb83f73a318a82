"""The tests' own containerd host leaves the test process as it found it."""

import contextlib
from pathlib import Path

import grpc

from support.agent.containerd_host import ContainerdHost


def test_no_thread_of_grpc_stays_in_the_network_of_the_host() -> None:
    with ContainerdHost() as host:
        host.start()
        with host.entered():
            outlives = grpc.insecure_channel(host.endpoint)
            grpc.channel_ready_future(outlives).result(timeout=60)
        with outlives:
            namespaces = set()
            for thread in Path("/proc/self/task").iterdir():
                with contextlib.suppress(OSError):  # it has ended
                    if (thread / "comm").read_text() == "event_engine\n":
                        namespaces.add((thread / "ns/net").readlink())
    assert namespaces == {Path("/proc/thread-self/ns/net").readlink()}
