"""`wherry why` on real containers: their output, their sockets, and a real connection."""

from collections.abc import Iterator

import pytest
from click.testing import CliRunner

from lablib.kubectl import debian_build
from support.clusters.lab import Kubectl, Lab
from support.waiting import until
from wherry.cli.why import command

PROGRAMS = {
    "open": "exec httpd -f -p 8080",
    "shy": "exec httpd -f -p 127.0.0.1:8080",
    "crash": 'echo "$((6*7)) days too few" >&2; exit 1',
}


@pytest.fixture
def kubectl(lab: Lab) -> Iterator[Kubectl]:
    kubectl = Kubectl(debian_build(), lab.kubeconfig, "evidence")
    kubectl("create", "namespace", "evidence")
    yield kubectl
    kubectl("delete", "pods", "--all", "--grace-period=1", "--wait=false")
    kubectl("delete", "namespace", "evidence")


@pytest.mark.release
def test_why_reports_crash_output_listening_sockets_and_connect_result(
    lab: Lab, kubectl: Kubectl
) -> None:
    def says(words: str, text: str) -> None:
        arguments = [*words.split(), "-n", "evidence", "--kubeconfig", str(lab.kubeconfig)]

        def said() -> bool | None:
            return (
                text in CliRunner().invoke(command, arguments, catch_exceptions=False).output
                or None
            )

        until(said, f"why {words} to say {text}")

    for name, program in PROGRAMS.items():
        kubectl("run", name, "--image=busybox", "--command", "--", "sh", "-c", program)
        kubectl("expose", "pod", name, "--port=80", "--target-port=8080")
    says("pod/crash", "| 42 days too few")
    says("service/shy", "listens only on loopback, 127.0.0.1:8080/TCP")
    says("--from pod/shy --to svc/open --connect", "was accepted")
    says("--from pod/open --to svc/shy --connect", "failed: connect: connection refused")
    says("--from pod/open --to nothing.evidence.svc.cluster.local:80 --connect", "does not know")
