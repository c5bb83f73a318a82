"""`wherry stack`: converts Compose files to Kubernetes objects, and deploys or removes those."""

import asyncio
import json
import os
import re
import shlex
from collections.abc import Awaitable, Callable, Collection
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any, Final, TypeVar

import click

from wherry.api import kinds
from wherry.api.errors import ConfigError
from wherry.api.yaml_text import encode_all
from wherry.cli.access import cluster_options, load
from wherry.client.clock import SystemClock
from wherry.client.rest import RestApi
from wherry.stack import parser
from wherry.stack.convert import convert
from wherry.stack.deploy import CLAIM, WORKLOADS, Deployer, find, rewrites_key
from wherry.stack.model import Project, Stack
from wherry.stack.names import object_name, printable
from wherry.stack.tables import stacks, tasks

T = TypeVar("T")
F = TypeVar("F", bound=Callable[..., None])
_FILE: Final = click.Path(exists=True, dir_okay=False, path_type=Path)
_LISTED: Final = (*WORKLOADS, CLAIM, kinds.SERVICE)


def _namespace(_ctx: click.Context, _param: click.Parameter, name: str) -> str:
    if not re.fullmatch(r"[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?", name):
        raise click.BadParameter("it names a namespace: use up to 63 of a-z, 0-9 and '-'")
    return name


def _all(*decorators: Callable[[Any], Any]) -> Callable[[F], F]:
    def decorate(function: F) -> F:
        for decorator in reversed(decorators):
            function = decorator(function)
        return function

    return decorate


_name: Final = click.argument("name", callback=_namespace)
_timeout: Final = click.option(
    "--timeout",
    type=click.FloatRange(min=0),
    default=900,
    metavar="SECONDS",
    help="How long to wait for a service.",
)
_project: Final = _all(
    click.option(
        "-c",
        "--compose-file",
        "files",
        type=_FILE,
        multiple=True,
        required=True,
        help="A Compose file; later ones override earlier ones.",
    ),
    click.option("--profile", "profiles", multiple=True, help="Also this profile's services."),
    click.option(
        "--env-file", "env_files", type=_FILE, multiple=True, help="Variables, instead of .env."
    ),
    click.option(
        "--upload",
        "uploads",
        type=click.Path(exists=True, path_type=Path),
        multiple=True,
        help="Allow reading this file or folder outside the project's folder.",
    ),
    click.option("--node", default="", help="Bind mounts are paths of this node."),
    click.option(
        "--node-path",
        "node_paths",
        type=click.Path(path_type=Path),
        multiple=True,
        help="With --node: only bind mounts of this path, and below it, are the node's.",
    ),
    click.option("--volume-size", default="1Gi", help="What a new claim requests."),
    _name,
)


@click.group("stack", context_settings={"show_default": True})
def command() -> None:
    """Deploy Compose files. Each stack runs in a namespace that has the stack's name."""


@command.command()
@_project
@click.option("--dry-run", is_flag=True, help="Let the API server check it, and change nothing.")
@click.option("-d", "--detach", is_flag=True, help="Wait only where depends_on asks for it.")
@click.option("--pull", is_flag=True, help="Pull the images, and replace pods that run older ones.")
@click.option(
    "--change-storage",
    multiple=True,
    metavar="SERVICE",
    help="Allow this service's mounts to get other storage. No data is copied.",
)
@_timeout
@cluster_options
def deploy(
    dry_run: bool,
    detach: bool,
    pull: bool,
    change_storage: tuple[str, ...],
    timeout: float,
    kubeconfig: Path | None,
    context: str,
    **project: Any,
) -> None:
    """Create or update a stack, and delete the objects that its Compose files no longer define."""
    parsed, first = _converted(parser.Request(**project), _say)
    if unknown := [name for name in change_storage if name not in parsed.model["services"]]:
        raise click.BadParameter(
            f"there is no service {unknown[0]!r}", param_hint="--change-storage"
        )

    async def run(api: RestApi) -> None:
        claims = [claim["metadata"]["name"] for claim in await find(api, [CLAIM], first.name)]
        stack = _accepted(convert(replace(parsed, claims=claims)))
        for note in stack.notes:
            if note not in first.notes:
                _say(f"{note}, which exists already")
        await Deployer(api, stack.name, _say, timeout).deploy(
            stack,
            dry_run=dry_run,
            detach=detach,
            pull=pull,
            change_storage=[object_name(name) for name in change_storage],
        )
        if not dry_run:
            click.echo(stacks(await find(api, _LISTED, stack.name)))

    _with_api(kubeconfig, context, run)


@command.command("convert")
@_project
def convert_(**project: Any) -> None:
    """Print a stack's Kubernetes manifests; notes on the conversion go to standard error."""
    say = partial(_say, err=True)
    _, stack = _converted(parser.Request(**project), say)
    _refuse(stack.unfilled.values())
    if any(workload.needs for workload in stack.workloads):
        say("depends_on: manifests have no order; only `wherry stack deploy` waits")
    if stack.rewrites:  # as a manifest, `kubectl apply` would remove the ConfigMap's other keys
        patch = json.dumps({"data": {rewrites_key(stack.name): "\n".join([*stack.rewrites, ""])}})
        say("the rewrites are not among the manifests; create the ConfigMap if need be, and run:")
        say(f"  kubectl -n kube-system patch configmap coredns-custom -p {shlex.quote(patch)}")
    namespace = {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": stack.name}}
    manifests = json.loads(json.dumps([namespace, *stack.manifests()]))
    click.echo(encode_all(manifests), nl=False)


@command.command()
@cluster_options
def ls(kubeconfig: Path | None, context: str) -> None:
    """List the stacks, including removed ones whose PersistentVolumeClaims still exist."""
    click.echo(stacks(_with_api(kubeconfig, context, lambda api: find(api, _LISTED))))


@command.command()
@_name
@cluster_options
def ps(name: str, kubeconfig: Path | None, context: str) -> None:
    """List the pods of a stack."""
    pods = _with_api(kubeconfig, context, lambda api: find(api, [kinds.POD], name))
    if not pods:
        raise ConfigError(f"no pods found in stack {name}")
    click.echo(tasks(pods, SystemClock().now()))


@command.command()
@_name
@click.option("--volumes", is_flag=True, help="Also delete its claims, and so their data.")
@_timeout
@cluster_options
def rm(name: str, volumes: bool, timeout: float, kubeconfig: Path | None, context: str) -> None:
    """Remove a stack. Its namespace is kept, and so are its claims unless --volumes is given."""
    _with_api(
        kubeconfig, context, lambda api: Deployer(api, name, _say, timeout).remove(volumes=volumes)
    )


def _converted(request: parser.Request, say: Callable[[str], None]) -> tuple[Project, Stack]:
    if request.node_paths and not request.node:
        raise click.UsageError("--node-path needs --node")
    project, notes = parser.load(request, os.environ)
    stack = _accepted(convert(project))
    for note in (*notes, *stack.notes):
        say(note)
    return project, stack


def _accepted(stack: Stack) -> Stack:
    if stack.refusals:
        _refuse([*stack.refusals, *stack.unfilled.values()])
    return stack


def _refuse(reasons: Collection[str]) -> None:
    if reasons:
        raise ConfigError("\n  ".join(["the stack is refused:", *map(printable, reasons)]))


def _with_api(kubeconfig: Path | None, context: str, use: Callable[[RestApi], Awaitable[T]]) -> T:
    async def run() -> T:
        async with RestApi(load(kubeconfig, context)) as api:
            return await use(api)

    return asyncio.run(run())


def _say(text: str, *, err: bool = False) -> None:
    click.echo(printable(text), err=err)
