"""`wherry logs`: reads the flags, searches, prints."""

import asyncio
import sys
from collections.abc import Sequence
from contextlib import closing, suppress
from pathlib import Path
from typing import Final

import click
import orjson

from wherry.api.discovery import find_kind
from wherry.api.duration import parse_duration
from wherry.api.log_search import SECOND, LogLine, LogQuery, format_nano_time
from wherry.api.times import parse_time
from wherry.client.clock import SystemClock
from wherry.client.kubeconfig import ClientConfig, load
from wherry.client.log_search import search
from wherry.client.rest import RestApi
from wherry.explain.rest_reader import RestReader

TIMEOUT_S: Final = 60.0
"""Longer than the API server waits for an agent, whose failure it can describe better."""


def _moment(_context: click.Context, _flag: click.Parameter, text: str) -> int:
    """Parse an age such as `10m`, or an RFC 3339 time, into nanoseconds since 1970."""
    if not text:
        return 0
    with suppress(ValueError):
        if (age_s := parse_duration(text)) >= 0:
            return max(int((SystemClock().now() - age_s) * SECOND), 1)
    try:
        return max(round(parse_time(text) * 1e6) * 1000, 1)
    except ValueError:
        raise click.BadParameter(
            f"{text!r} is neither an age, as 90s or 2h, nor a time, as 2026-01-31T09:00:00Z"
        ) from None


@click.command("logs")
@click.argument("object_", metavar="[POD | TYPE/NAME]", default="")
@click.option("-n", "--namespace", default="", help="The namespace.  [default: the context's]")
@click.option("-l", "--selector", default="", help="Only pods with these labels.")
@click.option("-c", "--container", default="", help="Only containers of this name.")
@click.option("-e", "--grep", default="", help="Only lines that match this RE2 pattern.")
@click.option(
    "--since", "--since-time", default="", callback=_moment, help="From this age (10m) or time."
)
@click.option("--until", default="", callback=_moment, help="Up to this age or time.")
@click.option("-f", "--follow", is_flag=True, help="Go on with new lines and new pods.")
@click.option("--timestamps", is_flag=True, help="Begin each line with its time.")
@click.option(
    "-o",
    "--output",
    type=click.Choice(["text", "json", "raw"]),
    default="text",
    show_default=True,
    help="With pod and container, as one object on each line, or the text alone.",
)
@click.option(
    "--kubeconfig",
    type=click.Path(exists=True, dir_okay=False, path_type=Path),
    help="As kubectl's.  [default: $KUBECONFIG, ~/.kube/config]",
)
@click.option(
    "--context", default="", help="Context of the kubeconfig.  [default: the current one]"
)
def command(
    object_: str,
    namespace: str,
    selector: str,
    container: str,
    grep: str,
    since: int,
    until: int,
    follow: bool,
    timestamps: bool,
    output: str,
    kubeconfig: Path | None,
    context: str,
) -> None:
    """Search and follow the logs of a namespace's pods, deleted ones included.

    Such as `wherry logs deployment/web --since 1h --grep 'ERROR|WARN'`. The exit code is 1 if
    lines are missing because a node did not answer.
    """
    config = load(kubeconfig, context)
    namespace = namespace or config.namespace
    query = LogQuery(_owner(object_, config), selector, container, grep, since, until, follow)
    incomplete = []

    async def show(lines: Sequence[LogLine]) -> None:
        if output == "json":
            data = b"".join([format_json(line, namespace) for line in lines])
        else:
            raw = output == "raw"
            data = "".join([format_text(x, raw=raw, timestamps=timestamps) for x in lines]).encode()
        # A pager may not read for minutes, and the nodes' answers must not time out meanwhile.
        await asyncio.to_thread(click.echo, data, nl=False)

    def report(node: str, problem: str) -> None:
        incomplete.append(node)
        click.echo(f"wherry: lines of node {node} are missing: {problem}", err=True)

    async def run() -> None:
        async with RestApi(config, timeout_s=TIMEOUT_S, connect_s=TIMEOUT_S) as api:
            await search(api, namespace, query, show, report)

    try:
        asyncio.run(run())
    except KeyboardInterrupt:
        sys.exit(130)
    sys.exit(1 if incomplete else 0)


def _owner(text: str, config: ClientConfig) -> str:
    """Return `Kind/name` for an argument that may use kubectl's short names."""
    word, slash, name = text.partition("/")
    if not slash:
        return f"Pod/{text}" if text else ""
    if not (word and name):
        raise click.BadParameter(f"{text!r} is neither POD nor TYPE/NAME")
    with closing(RestReader(config, SystemClock())) as server:
        return f"{find_kind(word, server.served()).kind}/{name}"


def format_text(line: LogLine, *, raw: bool, timestamps: bool) -> str:
    """Return a line for people."""
    stamp = f"{format_nano_time(line.time_ns)} " if timestamps else ""
    if raw:
        return f"{stamp}{line.text}\n"
    return f"{stamp}{line.pod} {line.container} {line.text}\n"


def format_json(line: LogLine, namespace: str) -> bytes:
    """Return a line for programs."""
    fields = {
        "time": format_nano_time(line.time_ns),
        "node": line.node,
        "namespace": namespace,
        "pod": line.pod,
        "uid": line.uid,
        "container": line.container,
        "restart": line.restart,
        "stream": line.stream,
        "message": line.text,
    }
    return orjson.dumps(fields, option=orjson.OPT_APPEND_NEWLINE)
