"""Runs `python -m MODULE WORDS` as a fork that has done its imports, as `support/forks.py` does.

    fork.py serve SOCKET            once for each life
    fork.py SOCKET MODULE WORDS     in a machine's namespaces, which the fork enters

Imports were half of a life's CPU time. The second form passes on its streams, SIGTERM and the exit
code, and imports little itself.
"""

import json
import os
import signal
import socket
import sys

_MAX_BYTES = 1 << 20
_COMMANDS = (
    "up",
    "status",
    "user",
    "token",
    "join",
    "backup",
    "restore",
    "rotate",
    "store",
    "recovery",
)


def serve(path):
    from support import forks

    listener = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    listener.bind(path)
    listener.listen()
    forks.import_commands(*_COMMANDS)
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # no zombies
    while True:
        with listener.accept()[0] as client:
            if os.fork() == 0:
                listener.close()
                signal.signal(signal.SIGCHLD, signal.SIG_DFL)
                start_in_machine(client)
                os._exit(0)


def start_in_machine(client):
    import ctypes

    from support import forks

    order, streams, _, _ = socket.recv_fds(client, _MAX_BYTES, 3)
    pid, words, environment = json.loads(order)
    for kind in ("net", "uts", "mnt"):
        namespace = os.open(f"/proc/{pid}/ns/{kind}", os.O_RDONLY)
        assert ctypes.CDLL(None).setns(namespace, 0) == 0, kind
        os.close(namespace)
    order = forks.Order([sys.executable, "-m", *words], environment, "/", "", new_session=False)
    forks.fork_and_wait(order, [client.fileno(), *streams])


def call(path, *words):
    server = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    server.connect(path)
    socket.send_fds(
        server, [json.dumps([os.getpid(), words, dict(os.environ)]).encode()], [0, 1, 2]
    )
    pid = int(server.recv(32))
    signal.signal(signal.SIGTERM, lambda number, _: os.kill(pid, number))
    code = int(server.recv(32))
    sys.exit(128 - code if code < 0 else code)


if __name__ == "__main__":
    if sys.argv[1] == "serve":
        serve(sys.argv[2])
    else:
        call(*sys.argv[1:])
