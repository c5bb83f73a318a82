"""A peer that lives stays in its Services, on bad links and on busy or frozen hosts."""

import os
import signal
import subprocess
import sys
import time
from contextlib import ExitStack, contextmanager

import pytest

from lablib import network, processes, state
from lablib.shell import in_netns
from lablib.slow.link import LinkShape
from support.clusters.lab import call, running_lab
from support.clusters.peers import left_out_metric, times_left_out
from support.waiting import until

pytestmark = pytest.mark.release
NODES = ("node-1", "node-2")
OBSERVE_S = 60
PORT = 5201
SINK = f"""
import socket, threading
def drain(connection):
    while connection.recv(1 << 16): pass
server = socket.create_server(("", {PORT}))
print(flush=True)
while True: threading.Thread(target=drain, args=server.accept()[:1]).start()
"""
SOURCE = f"""
import socket, sys, threading
def fill(connection):
    while True: connection.sendall(bytes(1 << 16))
for connection in [socket.create_connection((sys.argv[1], {PORT})) for _ in range(4)]:
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_CONGESTION, b"reno")
    threading.Thread(target=fill, args=(connection,)).start()
"""
ROUND_TRIP = f"""
import socket, sys, time
began = time.monotonic()
socket.create_connection((sys.argv[1], {PORT})).close()
print(time.monotonic() - began)
"""


@pytest.fixture(scope="module")
def two_nodes():
    with running_lab("--masters=1", "--nodes=2", "--no-demo") as (lab, _):
        yield lab


@pytest.fixture
def lab(two_nodes):
    """The lab, in which each node has heard the other; its links are fast again afterwards."""
    for node in NODES:
        until(lambda node=node: list(left_out_metric(two_nodes, node).values()) == [False])
    yield two_nodes
    two_nodes("heal", "node-2")


def count_left_out(lab):
    return sum(times_left_out(lab, node) for node in NODES)


def observe(lab, seconds=OBSERVE_S):
    """Fail as soon as a node leaves the other out, during that time."""
    before = count_left_out(lab)
    deadline = time.perf_counter() + seconds
    until(
        lambda: count_left_out(lab) > before or time.perf_counter() > deadline,
        timeout_s=seconds + 60,
    )
    assert count_left_out(lab) == before


def slow_down(lab, shape):
    layout = state.running(lab.name)
    network.bridge_port(layout, layout.host("node-2")).slow_down(shape)


def start(stack, command):
    process = stack.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE))
    stack.callback(process.kill)
    return process


@contextmanager
def saturated(lab, queue_ms):
    """Fill the link's queues in both directions by TCP; yields what measures the round trip."""
    layout = state.running(lab.name)
    first, second = (layout.host(node) for node in NODES)

    def python(host, program, peer):
        line = [sys.executable, "-c", program, str(layout.address(peer))]
        return in_netns(layout.netns(host), line)

    slow_down(lab, LinkShape(rate="2mbit", queue_ms=queue_ms))
    with ExitStack() as stack:
        for host in (first, second):
            start(stack, python(host, SINK, host)).stdout.readline()
        start(stack, python(first, SOURCE, second))
        start(stack, python(second, SOURCE, first))
        yield lambda: float(call(python(first, ROUND_TRIP, second)).stdout)


def test_link_with_loss_and_delay(lab):
    before = count_left_out(lab)
    slow_down(lab, LinkShape(delay_ms=75, loss_percent=5))
    observe(lab)
    assert count_left_out(lab) == before


def test_saturated_link_with_a_queue_of_one_second(lab):
    before = count_left_out(lab)
    with saturated(lab, 1000) as round_trip_s:
        observe(lab)
        until(lambda: round_trip_s() > 1)
    assert count_left_out(lab) == before


def test_peer_is_back_within_twenty_seconds_of_a_queue_of_three(lab):
    with saturated(lab, 3000) as round_trip_s:
        deadline = time.perf_counter() + 20
        until(lambda: time.perf_counter() > deadline)
        assert [any(left_out_metric(lab, node).values()) for node in NODES] == [False, False]
        observe(lab)
        until(lambda: round_trip_s() > 3)


def test_all_cores_are_busy(lab):
    with ExitStack() as stack:
        for _ in range(2 * len(os.sched_getaffinity(0))):
            start(stack, [sys.executable, "-c", "while True: pass"])
        observe(lab)


def test_all_processes_of_the_peer_are_frozen(lab):
    layout = state.running(lab.name)
    host = layout.host("node-2")
    frozen = [processes.Processes(layout).identity(host, name) for name in layout.processes(host)]
    before = count_left_out(lab)
    with ExitStack() as stack:
        for process in frozen:
            assert processes.send(process, signal.SIGSTOP)
            stack.callback(processes.send, process, signal.SIGCONT)
        observe(lab)
    observe(lab, 10)  # nor does the thawed node conclude anything
    assert count_left_out(lab) == before
