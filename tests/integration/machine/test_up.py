"""`wherry up` as a person starts it, with `kubectl` as it is printed; and again on another
address.
"""

import os
import subprocess
from pathlib import Path

import pytest

from support.clusters.hollow import hollow_cluster

pytestmark = [
    pytest.mark.needs("kubectl"),
]


def shell(script: str, environment: dict[str, str]) -> str:
    done = subprocess.run(
        ["sh", "-c", script], env=environment, capture_output=True, text=True, timeout=60
    )
    assert done.returncode == 0, done.stderr
    return done.stdout


def test_printed_kubectl_command_works_even_after_an_address_change(tmp_path: Path) -> None:
    directory = tmp_path / "it's my cluster"
    users = tmp_path / "config"
    directory.mkdir()
    environment = {**os.environ, "KUBECONFIG": str(users)}
    for address in ("127.0.0.1", "127.0.0.2"):  # and other ports each time
        flags = ["--address", address, "--kubeconfig-context", "dev", "--tls-san", "k8s.example"]
        with hollow_cluster(directory, *flags, environment=environment):
            lines = (directory / "up.log").read_text().splitlines()
            (export,) = [line for line in lines if line.startswith("export KUBECONFIG=")]
            assert shell(f"{export}; kubectl get --raw /readyz", environment) == "ok"
            named = "kubectl --context dev --tls-server-name k8s.example get --raw /readyz"
            assert shell(named, environment) == "ok"
        assert shell("kubectl config get-contexts -o name", environment) == ""
