"""`wherry logs`: searches and follows the logs of many pods, including deleted pods."""

import asyncio
import re
import shutil
import sys
from collections import deque
from collections.abc import Sequence
from contextlib import closing, suppress
from dataclasses import dataclass, replace
from typing import Annotated, Final, Literal

import click
import orjson
from msgspec import structs

from wherry.api.discovery import find_kind
from wherry.api.errors import ForbiddenError, NotFoundError
from wherry.api.history import parse_moment
from wherry.api.kinds import POD, Kind
from wherry.api.log_search import (
    ALL_NAMESPACES,
    LogLine,
    LogQuery,
    Selected,
    format_nano_time,
)
from wherry.cli.cluster_access_flags import ClusterAccessFlags, Namespace
from wherry.cli.shared_flags import MOMENT, MOMENTS
from wherry.client.clock import SystemClock
from wherry.client.kubeconfig import ClientConfig
from wherry.client.log_search import search
from wherry.client.rest import RestApi
from wherry.explain.rest_reader import RestReader
from wherry.process.flags import Argument, Command, Flag

TIMEOUT_S: Final = 60.0
"""The timeout of a log search: longer than the API server waits for an agent, whose failure it
can describe better."""
_MOST_TAIL: Final = 10**9
_COLOUR: Final = r"\x1b\[[0-9;:]*m"
_CONTROL: Final = re.compile(
    rf"({_COLOUR})|[\x00-\x08\x0a-\x1f\x7f-\x9f\u202a-\u202e\u2066-\u2069]"
)
"""A colour, or else a control character other than a tab. Those of Unicode reorder a line."""
_RESET: Final = "\x1b[0m"
_PIECE: Final = re.compile(rf"{_COLOUR}|.")
_CONTINUED: Final = "  | "
_TAB: Final = 8


def _parse_time_ns(text: str) -> int:
    """Parse a moment into nanoseconds since 1970; 0 if none is given."""
    return max(round(parse_moment(text, SystemClock().now()) * 1e6) * 1000, 1) if text else 0


@click.command("logs", cls=Command)
def command(
    *,
    object_: Annotated[str, Argument(metavar="[POD | TYPE/NAME]")] = "",
    namespace: Namespace = "",
    all_namespaces: Annotated[
        bool, "All namespaces, deleted ones included.", Flag("-A", "--all-namespaces")
    ] = False,
    selector: Annotated[str, "Only pods with these labels.", Flag("-l", "--selector")] = "",
    container: Annotated[str, "Only containers of this name.", Flag("-c", "--container")] = "",
    grep: Annotated[str, "Only lines that match this RE2 pattern.", Flag("-e", "--grep")] = "",
    since: Annotated[
        str, MOMENT, f"From this time: {MOMENTS}.", Flag("--since", "--since-time")
    ] = "",
    until: Annotated[str, MOMENT, "Up to this time."] = "",
    tail: Annotated[
        int,
        click.IntRange(-1, _MOST_TAIL),
        "Only this many of the last lines, of all pods together; -1 for all.",
    ] = -1,
    follow: Annotated[bool, "Follow new lines and new pods.", Flag("-f", "--follow")] = False,
    timestamps: Annotated[bool, "Begin each line with its time."] = False,
    output: Annotated[
        Literal["text", "json", "raw"],
        "With pod and container, as one object on each line, or the text alone.",
        Flag("-o", "--output"),
    ] = "text",
    access: ClusterAccessFlags,
) -> None:
    """Search and follow the logs of a namespace's pods, deleted ones included.

    Such as `wherry logs deployment/web --since 1h --grep 'ERROR|WARN'`. The exit code is 1 if
    lines are missing because a node did not answer, or if a name matches nothing.
    """
    config = access.load_config()
    namespace = ALL_NAMESPACES if all_namespaces else namespace or config.namespace
    kind, name = _parse_object_argument(object_, config)
    owner = f"{kind.kind}/{name}" if name else ""
    query = LogQuery(
        owner, selector, container, grep, _parse_time_ns(since), _parse_time_ns(until), follow
    )
    held = None if tail < 0 else deque[LogLine](maxlen=tail)
    printer = _LogPrinter(namespace, output, timestamps, held, sys.stdout.isatty())

    async def run() -> None:
        async with RestApi(config, timeout_s=TIMEOUT_S, connect_s=TIMEOUT_S) as api:
            await _search_logs(api, namespace, kind, query, printer)

    try:
        asyncio.run(run())
    except KeyboardInterrupt:
        sys.exit(130)
    sys.exit(1 if printer.failed else 0)


@dataclass(slots=True)
class _LogPrinter:
    """Prints log lines and warnings; `held` buffers the last lines for `--tail` until `flush`."""

    namespace: str
    output: str
    timestamps: bool
    held: deque[LogLine] | None
    is_terminal: bool = False
    failed: bool = False

    async def print_lines(self, lines: Sequence[LogLine]) -> None:
        if self.held is not None:
            self.held.extend(lines)
            return
        if self.output == "json":
            data = b"".join([format_json(x, x.namespace or self.namespace) for x in lines])
            if self.is_terminal:  # JSON escapes only the control characters of ASCII below a space
                data = b"".join(map(_escape_json, data.splitlines()))
        else:
            if self.is_terminal:
                lines = [structs.replace(x, text=escape_for_terminal(x.text)) for x in lines]
            raw = self.output == "raw"
            stamps = self.timestamps
            wide = self.namespace == ALL_NAMESPACES
            texts = [format_text(x, raw=raw, timestamps=stamps, namespace=wide) for x in lines]
            if self.is_terminal and not raw:
                columns = shutil.get_terminal_size().columns
                texts = [fold_for_terminal(text, columns) for text in texts]
            data = "".join(texts).encode()
        # A pager may not read for minutes, and the nodes' answers must not time out meanwhile.
        await asyncio.to_thread(click.echo, data, nl=False)

    async def flush(self) -> None:
        held = self.held
        self.held = None
        await self.print_lines(list(held or ()))

    def report_missing_node(self, node: str, problem: str) -> None:
        self.print_message(f"lines of node {node} are missing: {problem}", fails=True)

    def print_message(self, message: str, *, fails: bool) -> None:
        self.failed |= fails
        click.echo(f"wherry: {message}", err=True)


async def _search_logs(
    api: RestApi, namespace: str, kind: Kind, query: LogQuery, printer: _LogPrinter
) -> None:
    """Search and print the pod logs of `namespace`; use the nodes' archives if it was deleted."""
    missing: NotFoundError | None = None
    began = False

    async def on_caught_up(selected: Selected | None) -> None:
        nonlocal began
        began = True
        await printer.flush()
        if selected is None:
            return
        if missing and not selected.pods:
            raise missing
        if missing:
            printer.print_message(
                f"namespace {namespace!r} does not exist; searched the archive", fails=False
            )
        if found := await _no_match_message(api, namespace, kind, query, selected):
            message, fails = found
            printer.print_message(message + ("; waiting" if query.follow else ""), fails=fails)

    try:
        await search(
            api,
            namespace,
            query,
            printer.print_lines,
            printer.report_missing_node,
            caught_up=on_caught_up,
        )
    except NotFoundError as error:
        if began:  # deleted while it was followed
            raise
        missing = error
    if missing:
        archived = replace(query, deleted=True)
        await search(
            api,
            namespace,
            archived,
            printer.print_lines,
            printer.report_missing_node,
            caught_up=on_caught_up,
        )


async def _no_match_message(
    api: RestApi, namespace: str, kind: Kind, query: LogQuery, selected: Selected
) -> tuple[str, bool] | None:
    """Return (message, is an error) if the query's container or owner name matched no logs.

    Return None if the names matched, or if the query has none.
    """
    if query.container and selected.containers and query.container not in selected.containers:
        known = ", ".join(sorted(selected.containers))
        return f"no container {query.container!r} has a log; these have: {known}", True
    if selected.pods or not query.owner:
        return None
    what = query.owner.lower()
    if namespace == ALL_NAMESPACES:
        return f"no node has logs of {what} in any namespace", True
    with suppress(NotFoundError, ForbiddenError):
        await api.get(kind, query.owner.partition("/")[2], namespace)
        return f"{what} exists, and no node has logs of it that match", False
    return f"no node has logs of {what} in namespace {namespace!r}; check the name and -n", True


def _parse_object_argument(text: str, config: ClientConfig) -> tuple[Kind, str]:
    """Parse `POD` or `TYPE/NAME` into (kind, name); TYPE may be one of kubectl's short names."""
    word, slash, name = text.partition("/")
    if not slash:
        return POD, text
    if not (word and name):
        raise click.BadParameter(f"{text!r} is neither POD nor TYPE/NAME")
    with closing(RestReader(config, SystemClock())) as server:
        return find_kind(word, server.served_kinds()), name


def escape_for_terminal(text: str) -> str:
    """Escape what could move the cursor or erase text, and so pose as another pod's line.

    Tabs and colours stay. A colour ends with its line, so that it cannot hide the next one.
    """
    text = text.removesuffix("\r")  # of a container with a terminal
    safe = _CONTROL.sub(lambda found: found[1] or found[0].encode("unicode_escape").decode(), text)
    return safe + _RESET if "\x1b" in safe and not safe.endswith(_RESET) else safe


def fold_for_terminal(line: str, columns: int) -> str:
    """Break an escaped line before the terminal would, and mark the rows that continue it.

    Otherwise a pod could fill a row, and begin the next one with another pod's name. Terminals
    differ on the width of characters beyond ASCII, so each of those counts as two cells.
    """
    if len(line) <= columns and line.isascii() and "\t" not in line:
        return line
    pieces = []
    used = 0
    for piece in _PIECE.findall(line):
        if used + _cells(piece, used) > columns and used > len(_CONTINUED):
            pieces.append(f"\n{_CONTINUED}")
            used = len(_CONTINUED)
        pieces.append(piece)
        used += _cells(piece, used)
    return "".join(pieces) + "\n"


def _cells(piece: str, column: int) -> int:
    """Return the most cells that a character or a colour takes at `column`."""
    if piece == "\t":
        return _TAB - column % _TAB
    if len(piece) > 1:
        return 0
    return 1 if piece.isascii() else 2


def _escape_json(line: bytes) -> bytes:
    return _CONTROL.sub(lambda found: f"\\u{ord(found[0]):04x}", line.decode()).encode() + b"\n"


def format_text(line: LogLine, *, raw: bool, timestamps: bool, namespace: bool = False) -> str:
    """Format a log line as text, prefixed with its pod and container unless `raw` is set."""
    stamp = f"{format_nano_time(line.time_ns)} " if timestamps else ""
    if raw:
        return f"{stamp}{line.text}\n"
    where = f"{line.namespace} " if namespace else ""
    return f"{stamp}{where}{line.pod} {line.container} {line.text}\n"


def format_json(line: LogLine, namespace: str) -> bytes:
    """Format a log line and its origin as one JSON object, followed by a newline."""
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
