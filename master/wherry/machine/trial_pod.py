"""Smoke-tests an installation: one pod sandbox must get an IP and resolve a name in DNS.

The pod is a sandbox that is made by the CRI. So it needs no image but the sandbox's and no right in
the API, which a node lacks, and the runtime's own error comes back. The agent removes sandboxes
that the API does not know. That cleans up after a killed installer, and it is one reason why a
failed attempt is repeated.
"""

import asyncio
import re
import socket
import uuid
from collections.abc import Callable
from contextlib import nullcontext
from pathlib import Path
from typing import Final

from dnslib import RCODE, DNSError, DNSRecord

from wherry.agent.images.overlayfs import overlayfs_problem
from wherry.agent.probe.dial import in_network_namespace
from wherry.agent.runtime.config import POD_UID, CgroupDriver, PodRef, SandboxConfig
from wherry.agent.runtime.cri.client import CriRuntime
from wherry.agent.runtime.interface import RuntimeRefusedError
from wherry.api.errors import ConfigError, UnavailableError, WherryError
from wherry.machine import lock
from wherry.machine.install import paths
from wherry.machine.install.facts import SmokeTestSettings
from wherry.machine.install.readiness import StartFailedError
from wherry.machine.install.service_control import has_systemd

_NAME: Final = "wherry-install-trial"
_ATTEMPTS: Final = 8
_PAUSE_S: Final = 2.0
_ANSWER_S: Final = 3.0
_PULL_FAILED: Final = re.compile(
    r"failed to (resolve (reference|image)|do request|authorize|copy|fetch)|pull access denied"
    r"|failed to (get sandbox|pull) image.*context (deadline exceeded|canceled)"
)
"""How containerd reports that a registry did not deliver; an image that cannot be unpacked differs."""


def run_smoke_test(trial: SmokeTestSettings, warn: Callable[[str], None]) -> None:
    """Start a test pod sandbox, and resolve a cluster DNS name from it.

    If the sandbox image cannot be pulled, call `warn` and resolve the name from the host instead.

    Raises:
        StartFailedError: names the cause.
        ConfigError: the runtime did not answer in time.
    """
    try:
        warning = asyncio.run(_attempt_with_retries(trial))
    except WherryError as error:
        if isinstance(error, RuntimeRefusedError) and error.code == "Unimplemented":
            raise StartFailedError(
                f"no pod can start: the runtime at {trial.endpoint} serves no CRI ({error}); "
                f"for the cause, look for 'failed to load plugin' in {_runtime_log_location(trial)}"
            ) from error
        kind = ConfigError if isinstance(error, UnavailableError) else StartFailedError
        raise kind(f"{error}\nto continue without this trial: --no-trial") from error
    if warning:
        warn(warning)


def _runtime_log_location(trial: SmokeTestSettings) -> str:
    if trial.endpoint == paths.OWN_ENDPOINT and has_systemd():
        return f"'journalctl -u {paths.RUNTIME_SERVICE}'"
    return "containerd's log"


async def _attempt_with_retries(trial: SmokeTestSettings) -> str:
    for _ in range(_ATTEMPTS - 1):
        _check_processes(trial.data_dir)
        try:
            return await _try_sandbox_and_dns(trial)
        except WherryError:
            await asyncio.sleep(_PAUSE_S)
    return await _try_sandbox_and_dns(trial)


def _check_processes(data_dir: Path) -> None:
    """Raise ConfigError if `wherry up` reports that the overlay or DNS process is failing.

    `wherry up` keeps running without them, and an old CNI file would still give pods addresses.
    """
    running = lock.current_holder(data_dir)
    for name in ("overlay", "dns"):
        if running and name in running.problems:
            raise ConfigError(f"pods would have no {name}: {running.problems[name]}")


async def _try_sandbox_and_dns(trial: SmokeTestSettings) -> str:
    """Try once to start the test sandbox and resolve a name; return a warning, or ""."""
    if not trial.runs_pod:
        _resolve_cluster_dns(trial, netns="")
        return ""
    async with CriRuntime(trial.endpoint) as runtime:
        pod = PodRef("kube-system", _NAME, str(uuid.uuid4()))
        systemd = await runtime.cgroup_driver() is CgroupDriver.SYSTEMD
        parent = "system.slice" if systemd else "/"  # both exist, so no cgroup is left
        config = SandboxConfig(pod, 0, _NAME, "", parent, labels={POD_UID: pod.uid})
        try:
            await runtime.run_sandbox(config)
            sandbox = (await runtime.pod_status(pod)).sandbox
            if sandbox is None or not sandbox.ip:
                raise ConfigError("a pod has started, and has no address: see /etc/cni/net.d")
            _resolve_cluster_dns(trial, await runtime.network_namespace(sandbox.id))
        except RuntimeRefusedError as error:
            return await _diagnose_sandbox_error(trial, runtime, error)
        finally:
            for made in (await runtime.pod_status(pod)).sandboxes:
                await runtime.stop_sandbox(made.id)
                await runtime.remove_sandbox(made.id)
    return ""


async def _diagnose_sandbox_error(
    trial: SmokeTestSettings, runtime: CriRuntime, error: RuntimeRefusedError
) -> str:
    """Diagnose why the runtime refused the test sandbox, and raise ConfigError with the cause.

    If only the sandbox image could not be pulled, return a warning instead.
    """
    if why := overlayfs_problem(Path(await runtime.image_directory())):
        raise ConfigError(
            f"no pod can start: {why}; mount ext4 or xfs there, or run 'wherry uninstall' and "
            "choose another --data-dir"
        ) from error
    if not _PULL_FAILED.search(str(error)):
        raise ConfigError(f"no pod can start: {error}") from error
    _resolve_cluster_dns(trial, netns="")
    return (
        "no pod was tried, and none can start until this node has the sandbox's image: give "
        f"--registry-mirror, or load it with 'wherry image load' (see 'wherry docs registries'); {error}"
    )


def _resolve_cluster_dns(trial: SmokeTestSettings, netns: str) -> None:
    """Resolve `kubernetes.default` by cluster DNS from `netns` ("": the host), or raise."""
    if not trial.dns_address:
        return
    name = f"kubernetes.default.svc.{trial.cluster_domain}"
    who = "a pod" if netns else "this machine"
    failed = f"{who} cannot resolve {name} at {trial.dns_address}"
    see = f"see {trial.data_dir / 'logs' / 'dns.log'}"
    family = socket.AF_INET6 if ":" in trial.dns_address else socket.AF_INET
    record = "AAAA" if family == socket.AF_INET6 else "A"
    try:
        with in_network_namespace(netns) if netns else nullcontext():
            client = socket.socket(family, socket.SOCK_DGRAM)
        with client:
            client.settimeout(_ANSWER_S)
            client.connect((trial.dns_address, 53))
            client.send(DNSRecord.question(name, record).pack())
            reply = DNSRecord.parse(client.recv(4096))
    except (OSError, DNSError) as error:
        raise ConfigError(
            f"{failed} ({error}): a firewall must admit port 53 from pods; {see}"
        ) from error
    if not reply.rr:
        raise ConfigError(f"{failed}, which answers {RCODE.get(reply.header.rcode)}: {see}")
