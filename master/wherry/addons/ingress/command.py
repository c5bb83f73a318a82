"""`wherry ingress`: the process of the ingress controller's pod."""

import os
import socket
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Annotated

from wherry.addons.ingress.cluster import NAME
from wherry.addons.ingress.controller import Controller
from wherry.addons.ingress.haproxy import DRAIN_S, Haproxy, HaproxyConfig
from wherry.addons.ingress.table import HTTP, HTTPS
from wherry.client import kubeconfig
from wherry.client.rest import RestApi
from wherry.pki.certificates import create_ca, issue
from wherry.pki.subject import Subject
from wherry.process.command import process_command
from wherry.process.flags import DIRECTORY, PORT, Flag, with_flags
from wherry.process.run import ProcessOptions, Runtime, run


@dataclass(frozen=True, slots=True, kw_only=True)
class Flags:
    """The flags of `wherry ingress`."""

    bind_address: Annotated[
        tuple[str, ...], "Where HAProxy listens.  [default: all addresses]"
    ] = ()
    http_port: Annotated[int, PORT, "The target of the Service's port 80."] = HTTP
    https_port: Annotated[int, PORT, "The target of the Service's port 443."] = HTTPS
    status_port: Annotated[int, PORT, "Port of HAProxy's /healthz and /metrics."] = 10254
    access_log: Annotated[
        bool, "Print a line for each request.", Flag("--access-log/--no-access-log")
    ] = True
    service_account_dir: Annotated[Path, DIRECTORY, "Where token and ca.crt are."] = Path(
        "/var/run/secrets/kubernetes.io/serviceaccount"
    )
    state_dir: Annotated[Path, DIRECTORY, "HAProxy's files, with private keys."] = Path(
        "/run/ingress"
    )


@process_command("ingress")
@with_flags(Flags)
def command(process: ProcessOptions, flags: Flags) -> None:
    """Serve Ingresses and Gateways with HAProxy; 'wherry up --enable ingress' runs this in pods."""

    async def main(runtime: Runtime) -> None:
        state = flags.state_dir.absolute()
        api = RestApi(kubeconfig.in_pod(os.environ, flags.service_account_dir), user_agent=NAME)
        everywhere = ["0.0.0.0", *(["::"] if socket.has_dualstack_ipv6() else [])]  # noqa: S104
        haproxy = Haproxy(
            HaproxyConfig(
                directory=state,
                addresses=flags.bind_address or everywhere,
                status_port=flags.status_port,
                default_pem=default_certificate(runtime.clock.now()),
                moved={HTTP: flags.http_port, HTTPS: flags.https_port},
                log_fd=os.dup(1) if flags.access_log else None,
            )
        )
        runtime.health.add_check("haproxy", lambda: None if haproxy.running else "not running")
        controller = Controller(
            api,
            haproxy,
            state / "table.json",
            identity=socket.gethostname(),
            clock=runtime.clock,
            rng=runtime.rng,
        )
        async with api:
            await controller.run()

    run(main, replace(process, drain_s=DRAIN_S + 5))


def default_certificate(now_s: float) -> str:
    """Return certificate and key for hosts that have none; no client trusts it."""
    subject = Subject("Wherry default certificate", hosts=("ingress.invalid",), server=True)
    pair = issue(create_ca("wherry-ingress", now_s=now_s), subject, now_s=now_s)
    return (pair.certificate + pair.key).decode()
