"""`wherry history`: prints the changes of one object with their authors, or of a namespace."""

import asyncio
import sys
from collections import deque
from collections.abc import AsyncIterator
from contextlib import suppress
from dataclasses import dataclass
from typing import Annotated, Final, Literal

import click
import msgspec

from wherry.api.discovery import find_kind
from wherry.api.errors import BadRequestError, ConfigError, ForbiddenError, NotFoundError
from wherry.api.history import Change, Gap, Span, parse_moment
from wherry.api.kinds import CUSTOM_RESOURCE_DEFINITION, Kind
from wherry.cli.cluster_access_flags import ClusterAccessFlags, Namespace
from wherry.cli.shared_flags import MOMENT, MOMENTS
from wherry.client import history
from wherry.client.rest import RestApi
from wherry.explain.dispatch import parse_object
from wherry.explain.history_format import (
    diff_between_changes,
    format_headline,
    format_moment,
    format_summary_line,
    gap_line,
    is_routine,
)
from wherry.process.flags import Argument, Command, Flag
from wherry.undo.target_change import object_of_change
from wherry.undo.user_written_fields import crd_kind

_LISTED_S: Final = 3600.0
_COLORS: Final = {"+": "green", "-": "red", "@": "cyan"}


@dataclass(frozen=True, slots=True, kw_only=True)
class HistoryCommandFlags:
    """The flags of `wherry history`."""

    namespace: Namespace = ""
    all_namespaces: Annotated[
        bool,
        "Without an object: in every namespace, and cluster-scoped.",
        Flag("-A", "--all-namespaces"),
    ] = False
    routine: Annotated[
        bool, "Without an object: also Events, statuses, and the controllers' own objects."
    ] = False
    since: Annotated[
        str, MOMENT, f"Only changes from then on: {MOMENTS}.  [default without an object: 1h]"
    ] = ""
    until: Annotated[str, MOMENT, "Only changes up to then."] = ""
    tail: Annotated[
        int,
        click.IntRange(-1, sys.maxsize),
        "Only the newest N changes; -1: all.",
        Flag(metavar="N"),
    ] = -1
    status: Annotated[bool, "Also show writes of the status.", Flag("--status/--no-status")] = True
    output: Annotated[
        Literal["diff", "short", "json"],
        "short: one line for each change, with its fields. json: one object for each.",
        Flag("-o", "--output"),
    ] = "diff"
    access: ClusterAccessFlags


@click.command("history", cls=Command)
def command(
    flags: HistoryCommandFlags,
    words: Annotated[tuple[str, ...], Argument(metavar="[TYPE/NAME]")] = (),
) -> None:
    """Show who changed an object, when, and what; the object may be deleted.

    Such as `wherry history deployment/web --no-status` or `pod/web-1 --tail 5`. Without an
    object, list what was changed in the namespace.
    """
    if words and (flags.all_namespaces or flags.routine):
        raise ConfigError("--all-namespaces and --routine are for the list without TYPE/NAME")
    asyncio.run(
        _show_object_history(flags, *parse_object(words))
        if words
        else _show_namespace_history(flags)
    )


async def find_recorded_kind(api: RestApi, word: str, namespace: str) -> tuple[Kind, bool]:
    """Return the kind that `word` means, and whether it is still served.

    A deleted definition is found by its full name, such as `widgets.example.com`. Other words are
    looked up in the changes of the last hour only, since most are typing errors.
    """
    try:
        return find_kind(word, await history.served(api)), True
    except ConfigError:
        with suppress(ForbiddenError, BadRequestError):
            async for change in _iter_changes(api, CUSTOM_RESOURCE_DEFINITION, word.lower(), ""):
                if change.type == "DELETED":
                    return crd_kind(object_of_change(change)), False
        since = max((await history.required_span(api)).now - _LISTED_S, 0.0)
        async for change in history.all_changes(api, since=since):
            group, _, version = change.api_version.rpartition("/")
            names = (change.kind.lower(), change.resource)
            is_named = word.lower() in (*names, *(f"{name}.{group}" for name in names))
            if is_named and change.namespace in ("", namespace):
                namespaced = bool(change.namespace)
                return Kind(group, version, change.kind, change.resource, namespaced), False
        raise


async def _show_object_history(flags: HistoryCommandFlags, word: str, name: str) -> None:
    config = flags.access.load_config()
    async with RestApi(config) as api:
        await history.required_span(api)
        namespace = flags.namespace or config.namespace
        kind, _ = await find_recorded_kind(api, word, namespace)
        namespace = namespace if kind.namespaced else ""
        # The master catches up, or fails.
        await history.changes(api, kind, name, namespace, limit=1)
        span = await history.required_span(api)
        _print_history_limits(span, namespace)
        if not await _print_changes(_iter_changes(api, kind, name, namespace), span, flags):
            place = f' in the namespace "{namespace}"' if namespace else ""
            begins = format_moment(span.since, None)
            raise NotFoundError(
                f'{kind.qualified} "{name}"{place} is not in the history, which begins at '
                f"{begins}, or when you got the right to list that kind"
            )


async def _show_namespace_history(flags: HistoryCommandFlags) -> None:
    config = flags.access.load_config()
    namespace = "" if flags.all_namespaces else flags.namespace or config.namespace
    async with RestApi(config) as api:
        span = await history.required_span(api)
        _print_history_limits(span, namespace)
        until = parse_moment(flags.until, span.now) if flags.until else span.now
        since = parse_moment(flags.since, span.now) if flags.since else max(until - _LISTED_S, 0.0)
        gaps = [gap for gap in span.gaps if gap.until > since and gap.since < until]
        tail: deque[Change] = deque(maxlen=max(flags.tail, 0))
        found = False

        def print_change(change: Change) -> None:
            _print_gaps(gaps, change.time, flags.output)
            if flags.output == "json":
                click.echo(msgspec.json.encode(change))
            else:
                print_line(format_summary_line(change, None, with_namespace=not namespace))

        async for change in history.all_changes(api, namespace, since=since, until=max(until, 1.0)):
            shown = flags.routine or not is_routine(change)
            if shown and (flags.status or change.subresource != "status"):
                found = True
                (print_change if flags.tail < 0 else tail.append)(change)
        for change in tail:
            print_change(change)
        _print_gaps(gaps, float("inf"), flags.output)
        if not found:
            where = f"namespace {namespace}" if namespace else "the cluster"
            begins = format_moment(max(since, span.since), None)
            print_line(f"No change that you may list in {where} since {begins}.", err=True)


def _print_history_limits(span: Span, namespace: str) -> None:
    if span.problem:
        ends = format_moment(span.until, None)
        print_line(f"Warning: the history ends at {ends}: {span.problem}", err=True)
    for name, time in span.trimmed.items():
        if namespace in ("", name):
            begins = f"the history of namespace {name} begins at {format_moment(time, None)}"
            print_line(f"Note: {begins}: it has the most changes", err=True)


async def _iter_changes(
    api: RestApi, kind: Kind, name: str, namespace: str
) -> AsyncIterator[Change]:
    token = ""
    while True:
        page = await history.changes(api, kind, name, namespace, continue_token=token)
        for change in page.items:
            yield change
        if not (token := page.continue_token):
            return


async def _print_changes(
    changes: AsyncIterator[Change], span: Span, flags: HistoryCommandFlags
) -> bool:
    """Print the `changes` that `flags` select, and the gaps in the history.

    Return False if `changes` is empty, which means that the history does not know the object.
    """
    since = parse_moment(flags.since, span.now) if flags.since else 0.0
    until = parse_moment(flags.until, span.now) if flags.until else float("inf")
    gaps = [gap for gap in span.gaps if gap.until > since and gap.since < until]
    # A diff costs much more than reading a change, so --tail computes only those that it prints.
    tail: deque[tuple[Change | None, Change]] = deque(maxlen=max(flags.tail, 0))
    before = None
    async for change in changes:
        if since <= change.time <= until and (flags.status or change.subresource != "status"):
            if flags.tail < 0:
                _print_change(before, change, gaps, flags.output)
            else:
                tail.append((before, change))
        before = change
    for earlier, change in tail:
        _print_change(earlier, change, gaps, flags.output)
    _print_gaps(gaps, float("inf"), flags.output)
    return before is not None


def _print_gaps(gaps: list[Gap], until: float, output: str) -> None:
    """Print the gaps in the history that begin before `until`, and remove them from `gaps`."""
    while gaps and gaps[0].since < until:
        print_line(gap_line(gaps.pop(0), None), err=output == "json", fg="yellow")


def _print_change(before: Change | None, change: Change, gaps: list[Gap], output: str) -> None:
    _print_gaps(gaps, change.time, output)
    if output == "json":
        click.echo(msgspec.json.encode(change))
    elif output == "short":
        print_line(
            ": ".join(filter(None, (format_headline(change, None), ", ".join(change.fields))))
        )
    else:
        print_line(format_headline(change, None), bold=True)
        for line in diff_between_changes(before, change):
            print_line(f"  {line}", fg=_COLORS.get(line[0]))
        click.echo()


def print_line(
    text: str, *, err: bool = False, fg: str | None = None, bold: bool | None = None
) -> None:
    """Print a line with control characters escaped, so that a name cannot erase other output."""
    printable = "".join(c if c.isprintable() else ascii(c)[1:-1] for c in text)
    click.secho(printable, err=err, fg=fg, bold=bold)
