"""Stands in for kube-apiserver: `wherry apiserver` with its store in memory, and REST only."""

import asyncio
import logging
import os
import sys
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Final, Literal

import click

from wherry.api.errors import ConfigError
from wherry.apiserver import command as wherry_apiserver
from wherry.apiserver.access.authentication.tokens import TokenConfig, TokenIssuer
from wherry.apiserver.audit.log import open_audit_log
from wherry.apiserver.registry.config import RegistryConfig
from wherry.pki.certificates import create_signing_key
from wherry.pki.tls import TlsFiles
from wherry.process.command import process_command
from wherry.process.run import ProcessOptions, ProcessRuntime, run
from wherry.system.text_decoding import read_text
from wherry.testing.envtest.arguments import translate

if TYPE_CHECKING:
    from wherry.testing.controllers_scheduler_nodes import InProcessComponents

log = logging.getLogger(__name__)
_NAME: Final = "envtest"
_STEP_S: Final = 0.01
_PARENT_S: Final = 1.0
_NOT_HERE: Final = ("--workers", "--sibling", "--grpc-port")
_GC: Final = (
    "garbage-collector-controller",
    "namespace-controller",
    # Admission gives claims and volumes a finalizer, which would keep their namespace for ever.
    "persistentvolume-protection-controller",
    "persistentvolumeclaim-protection-controller",
)


@dataclass(frozen=True, slots=True, kw_only=True)
class EnvtestApiServerFlags:
    """The flags of `wherry apiserver`, plus the `--wherry-*` flags that `wherry envtest` adds."""

    apiserver: wherry_apiserver.ApiServerFlags
    wherry_controllers: Literal["none", "gc", "all"] = "none"
    wherry_nodes: int = 0


@process_command(_NAME)
def command(process: ProcessOptions, flags: EnvtestApiServerFlags) -> None:
    """Serve until SIGTERM, or until the parent is gone."""
    parent = os.getppid()

    async def main(runtime: ProcessRuntime) -> None:
        async with asyncio.TaskGroup() as tasks:
            serving = tasks.create_task(_serve(flags, runtime))
            while os.getppid() == parent:  # noqa: ASYNC110  no portable event tells of it
                await asyncio.sleep(_PARENT_S)
            log.info("the test's process is gone")
            serving.cancel()

    run(main, process)


async def _serve(flags: EnvtestApiServerFlags, runtime: ProcessRuntime) -> None:
    own = flags.apiserver
    TlsFiles(own.tls_cert_file, own.tls_private_key_file, own.client_ca_file).check()
    config = _registry_config(own)
    first = replace(wherry_apiserver.bootstrap_config(own, config), ca="", certificate=None)
    beside = None if flags.wherry_controllers == "none" else _build_components(flags, config)
    with open_audit_log(own.audit, clock=runtime.clock, rng=runtime.rng) as audit:
        assembly = wherry_apiserver.open_api_server(
            own, config, first, runtime, audit, dialer=beside
        )
        async with assembly as server, asyncio.TaskGroup() as tasks:
            tasks.create_task(server.run(listen=False))
            while not server.is_ready:  # noqa: ASYNC110  its checks are polled
                await asyncio.sleep(_STEP_S)
            if beside is not None:
                beside.start(server, tasks.create_task, runtime.clock, runtime.rng)
                if beside.listener is not None:
                    tasks.create_task(beside.listener.run())
                while not await beside.is_ready():  # noqa: ASYNC110
                    await asyncio.sleep(_STEP_S)
            await server.http.run()  # last, because envtest begins at the first 200 of /healthz


def _build_components(
    flags: EnvtestApiServerFlags, config: RegistryConfig
) -> "InProcessComponents":
    from wherry.testing.controllers_scheduler_nodes import (
        InProcessComponents,  # only here: it loads every component
    )
    from wherry.testing.credentials import Pki

    certificate = flags.apiserver.tls_cert_file
    everything = flags.wherry_controllers == "all"
    return InProcessComponents(
        Pki(certificate.with_name("wherry")),  # in the directory that envtest removes
        flags.wherry_nodes if everything else None,
        controllers=("*",) if everything else _GC,
        root_ca=read_text(certificate),  # envtest does not write its authority down
        token_key=(config.tokens.signing_key or b"").decode(),
    )


def _registry_config(flags: wherry_apiserver.ApiServerFlags) -> RegistryConfig:
    config = wherry_apiserver.registry_config(flags)
    # Suites create the ServiceAccount `default` themselves, and count a namespace's ConfigMaps.
    tokens = _with_usable_signing_key(config.tokens)
    return replace(config, namespace_content=False, revokes_nodes=False, tokens=tokens)


def _with_usable_signing_key(tokens: TokenConfig) -> TokenConfig:
    """Return `tokens`, with a new signing key if none is given or Wherry cannot use it."""
    try:
        TokenIssuer(tokens)
    except ConfigError as error:
        log.info("ServiceAccount tokens are signed with a new key: %s", error)
        return replace(tokens, signing_key=create_signing_key())
    return tokens


def main() -> None:
    """Translate the kube-apiserver flags that envtest passed, and run Wherry's API server."""
    options = (o for each in command.params for o in each.opts if o not in _NOT_HERE)
    try:
        arguments = translate(sys.argv[1:], {option.lstrip("-") for option in options})
    except ConfigError as error:
        click.echo(f"wherry {_NAME}: {error}", err=True)
        sys.exit(2)
    command.main(arguments, "kube-apiserver")


if __name__ == "__main__":
    main()
