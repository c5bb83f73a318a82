"""Send the same generated requests to Wherry and to a real kube-apiserver, and compare the answers.

The exit code is 1 if a difference is not in docs/differences.md. KUBEBUILDER_ASSETS names a folder
with other builds of kube-apiserver and etcd.
"""

import argparse
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

import msgspec

from comparelib import conversion_webhook, inputs, servers
from comparelib.case import Case
from comparelib.judge import Difference
from comparelib.known import PATTERNS, Known
from comparelib.session import Connection, Session
from comparelib.shrink import shrink
from wherry.testing.credentials import Pki

_GATES = """
    ClearingNominatedNodeNameAfterBinding ClusterTrustBundle ClusterTrustBundleProjection
    ContainerRestartRules DRAConsumableCapacity DRADeviceBindingConditions DRADeviceTaints
    DRAExtendedResource DRAPartitionableDevices DeploymentReplicaSetTerminatingReplicas EnvFiles
    HPAConfigurableTolerance HostnameOverride ImageVolume MaxUnavailableStatefulSet
    MutableCSINodeAllocatableCount PodCertificateRequest MutatingAdmissionPolicy
    RelaxedServiceNameValidation ResourceHealthStatus StrictIPCIDRValidation
""".split()  # noqa: SIM905
"""Features that Wherry has, and that are off by default in Kubernetes 1.34."""


def _like_wherry() -> list[str]:
    """Return kube-apiserver's flags; it refuses a gate that its version does not have."""
    argv = [servers.program("kube-apiserver"), "--help"]
    told = subprocess.run(argv, capture_output=True, text=True, check=True).stdout
    gates = ",".join(f"{gate}=true" for gate in _GATES if f":{gate}=" in told)
    return [
        "--allow-privileged=true",
        f"--feature-gates={gates}",
        "--runtime-config=admissionregistration.k8s.io/v1beta1=true",
    ]


@contextmanager
def started(source: Path | None) -> Iterator[Session]:
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="wherry-compare-")))
        pki = Pki(directory)
        serving = pki.issue_tls_files("apiserver")
        admin = pki.issue_tls_files("admin")
        theirs = stack.enter_context(servers.kubernetes(directory, serving, _like_wherry()))
        ours = stack.enter_context(servers.wherry(directory, serving, source))
        oracle = stack.enter_context(
            closing(Connection(theirs.port, admin, policy_version="v1beta1"))
        )
        wherry = stack.enter_context(closing(Connection(ours.port, admin)))
        yield Session(oracle, wherry, stack.enter_context(conversion_webhook.serving(serving)))


class Findings:
    """Counts the differences that are known, and keeps the first case of each other one."""

    def __init__(self, known: Known) -> None:
        self.known = known
        self.new: dict[str, tuple[Difference, Case]] = {}

    def add(self, case: Case, found: list[Difference]) -> None:
        for each in found:
            if not self.known.count(str(each)):
                self.new.setdefault(each.signature, (each, case))

    def report(self, session: Session, *, shrunk: int, unused: bool) -> None:
        sent = session.sent
        print("", *self.known.report(unused=unused), sep="\n")
        for difference, case in self.new.values():
            print(f"\n{difference}"[:600])
            if shrunk and not case.prepares:
                shrunk -= 1
                for request in self._small(session, difference, case).requests:
                    body = (
                        "" if request.body is None else msgspec.json.encode(request.body).decode()
                    )
                    media = request.media if request.method == "PATCH" else ""
                    user = request.user and f"as {request.user}"
                    back = "the last answer with" if request.writes_back else ""
                    when = "a second later:" if request.later else ""
                    print(
                        "   ",
                        *filter(
                            None, (when, request.method, request.path, user, media, back, body)
                        ),
                    )
        met = [entry for entry in self.known.entries if self.known.matches.keys() & entry.patterns]
        print(
            f"\n{sent} requests: {len(self.new)} new differences; "
            f"{len(met)} of {len(self.known.entries)} known ones were met"
        )

    def _small(self, session: Session, difference: Difference, case: Case) -> Case:
        def shows(smaller: Case) -> bool:
            return any(
                each.signature == difference.signature and not self.known.pattern_of(str(each))
                for each in session.run(smaller)
            )

        return shrink(case, shows)


def main() -> int:
    parser = argparse.ArgumentParser(prog="scripts/compare", description=__doc__)
    parser.add_argument("--requests", type=int, default=2000, help="how many; default 2000")
    parser.add_argument("--seed", type=int, default=0, help="the same seed gives the same requests")
    parser.add_argument(
        "--only",
        choices=[*inputs.FAMILIES, "custom-kinds"],
        action="append",
        help="only such inputs",
    )
    parser.add_argument(
        "--shrink", type=int, default=10, metavar="N", help="the first N; default 10"
    )
    parser.add_argument("--source", type=Path, help="another checkout of Wherry to run")
    parser.add_argument(
        "--unused", action="store_true", help="also list the patterns that were not met"
    )
    options = parser.parse_args()
    if options.source and not (options.source / "master" / "wherry").is_dir():
        parser.error(f"{options.source} is no checkout of Wherry")
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))  # stops the servers
    families = [
        family
        for name in options.only or inputs.FAMILIES
        for family in (inputs.CUSTOM_KINDS if name == "custom-kinds" else (name,))
    ]
    findings = Findings(Known(PATTERNS.read_text()))
    with started(options.source and options.source.resolve()) as session:
        print(f"Kubernetes {session.oracle.get('/version')['gitVersion']} <> Wherry", flush=True)
        for case in inputs.cases(session, options.seed, families):
            if session.sent >= options.requests:
                break
            findings.add(case, session.run(case))
        findings.report(session, shrunk=options.shrink, unused=options.unused)
    return int(bool(findings.new))
