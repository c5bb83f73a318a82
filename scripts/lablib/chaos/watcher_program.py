"""Runs inside a pod: watches the ConfigMap `beacon` through the Service `kubernetes`, many times.

Usage: python3 - go|python COUNT. A watcher prints a JSON line for each value that it sees, and
one when its watch ends. It watches again a second later, as an informer does.

    {"watcher": "go-0", "at": 1700000000.5, "value": "3"}
    {"watcher": "go-0", "at": 1700000031.2, "ended": "connection reset by peer"}

A Go watcher is `kubectl get --watch`. A Python watcher has neither keep-alive nor a timeout.
"""

import http.client
import json
import os
import ssl
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path

ACCOUNT = Path("/var/run/secrets/kubernetes.io/serviceaccount")
lock = threading.Lock()


def go() -> Iterator[str]:
    """Yield the values that kubectl prints."""
    command = ["kubectl", "get", "configmap/beacon", "--watch", '-o=jsonpath={.data.value}{"\\n"}']
    pipes = subprocess.PIPE
    with subprocess.Popen(command, stdout=pipes, stderr=pipes, text=True) as kubectl:
        yield from map(str.strip, kubectl.stdout or ())
        _, errors = kubectl.communicate()
    if errors:
        raise OSError(errors.strip())


def python() -> Iterator[str]:
    """Yield the values of a watch with the standard library."""
    tls = ssl.create_default_context(cafile=ACCOUNT / "ca.crt")
    namespace, token = ((ACCOUNT / name).read_text() for name in ("namespace", "token"))
    path = f"/api/v1/namespaces/{namespace}/configmaps?watch=1&fieldSelector=metadata.name=beacon"
    connection = http.client.HTTPSConnection(os.environ["KUBERNETES_SERVICE_HOST"], context=tls)
    try:
        connection.request("GET", path, headers={"Authorization": f"Bearer {token}"})
        for line in connection.getresponse():
            yield json.loads(line)["object"]["data"]["value"]
    finally:
        connection.close()


def repeat(name: str, watch: Callable[[], Iterator[str]]) -> None:
    """Watch for ever."""

    def say(**what: str) -> None:
        with lock:
            print(json.dumps({"watcher": name, "at": time.time(), **what}), flush=True)  # noqa: TID251

    while True:
        try:
            for value in watch():
                say(value=value)
            say(ended="by the server")
        except (OSError, ValueError, KeyError, http.client.HTTPException) as error:
            say(ended=str(error) or repr(error))
        time.sleep(1)


if __name__ == "__main__":
    language, count = sys.argv[1:]
    for number in range(int(count)):
        work = (f"{language}-{number}", go if language == "go" else python)
        threading.Thread(target=repeat, args=work).start()
