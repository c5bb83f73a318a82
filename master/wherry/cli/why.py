"""`wherry why`: explains the state of an object, a namespace or a connection between pods."""

import json
from contextlib import closing
from dataclasses import dataclass
from functools import partial
from typing import Annotated, Final

import click

from wherry.api import Json
from wherry.api.discovery import find_kind
from wherry.api.errors import ConfigError, NotFoundError
from wherry.api.times import format_time
from wherry.cli.access import Access, Namespace
from wherry.client.clock import SystemClock
from wherry.control.explanation import BROKEN, WAITING, Ref, worst
from wherry.explain.answer import format_text, to_json
from wherry.explain.ask import ask, parse_object
from wherry.explain.changes import format_moment
from wherry.explain.packet.path import Request, follow
from wherry.explain.packet.text import format_path, parse_target, path_json
from wherry.explain.past_reader import reader_at
from wherry.explain.reader import CachedReader
from wherry.explain.rest_reader import RestReader
from wherry.explain.survey import format_survey, survey, survey_json
from wherry.process.flags import Flag, Output, with_flags

_EXIT_CODES: Final = {BROKEN: 3, WAITING: 4}
"""The exit codes for `--exit-code`; 1 and 2 are taken by errors and wrong usage."""


@dataclass(frozen=True, slots=True, kw_only=True)
class _Flags:
    namespace: Namespace = ""
    all_namespaces: Annotated[
        bool, "List what is wrong in every namespace.", Flag("-A", "--all-namespaces")
    ] = False
    source: Annotated[
        str,
        "Follow a connection from this pod, or from a pod of this workload.",
        Flag("--from", metavar="TYPE/NAME"),
    ] = ""
    target: Annotated[
        str,
        "Its target: svc/NAME, pod/NAME, a host name or an address.",
        Flag("--to", metavar="TARGET[:PORT]"),
    ] = ""
    to_namespace: Annotated[str, "The target's namespace.  [default: that of --from]"] = ""
    protocol: Annotated[
        str | None,
        click.Choice(["TCP", "UDP", "SCTP"], case_sensitive=False),
        "Of the connection.  [default: the port's, or TCP]",
    ] = None
    method: Annotated[str | None, "Of the HTTP request, for a mesh.  [default: GET]"] = None
    path: Annotated[str | None, "Of the HTTP request, for a mesh.  [default: /]"] = None
    header: Annotated[
        tuple[str, ...],
        "Of the HTTP request, for a mesh; may be repeated.",
        Flag(metavar="NAME:VALUE"),
    ] = ()
    connect: Annotated[bool, "Also try one real TCP connection; needs the right to exec."] = False
    exit_code: Annotated[
        bool, "Exit with 3 if the answer is broken, and with 4 if it is waiting."
    ] = False
    at: Annotated[
        str | None,
        "Explain the past: 10m (ago), 03:00 or 2026-11-20T03:00:00Z.",
        Flag(metavar="TIME"),
    ] = None
    verbose: Annotated[
        bool, "Also show every node, pod, score, event, rule and remedy.", Flag("-v", "--verbose")
    ] = False
    output: Output = "text"
    access: Access


@click.command("why", context_settings={"show_default": True})
@click.argument("words", metavar="[TYPE/NAME]", nargs=-1)
@with_flags
def command(flags: _Flags, words: tuple[str, ...]) -> None:
    """Explain the state of an object, what would help, and which component acts next.

    Such as `wherry why pod/web`, `deployment/web`, `service/web` or `job/backup`. Without an
    argument, list everything that is wrong. With `--from pod/A --to svc/B:80`, follow a connection.
    """
    _check(flags, words)
    config = flags.access.load()
    namespace = flags.namespace or config.namespace
    with closing(reader_at(config, SystemClock(), flags.at)) as server:
        answer = partial(_object, words) if words else _connection if flags.source else _everything
        text, document = answer(flags, namespace, server)
        if flags.at is not None:
            text = f"At {format_moment(server.now, None)}:\n{text}"
            document["at"] = format_time(server.now)
    click.echo(json.dumps(document, indent=2) + "\n" if flags.output == "json" else text, nl=False)
    if flags.exit_code:
        states = [each["state"] for each in document.get("problems", [document])]
        click.get_current_context().exit(_EXIT_CODES.get(worst(*states), 0))


def _check(flags: _Flags, words: tuple[str, ...]) -> None:
    if bool(flags.source) != bool(flags.target):
        raise ConfigError("--from and --to need each other")
    if sum(map(bool, (words, flags.source, flags.all_namespaces))) > 1:
        raise ConfigError("give only one of TYPE/NAME, --from and --all-namespaces")
    if not flags.source and any(
        (flags.to_namespace, flags.protocol, flags.method, flags.path, flags.header)
    ):
        raise ConfigError("--to-namespace, --protocol, --method, --path and --header need --from")
    if flags.connect and (not flags.source or flags.at is not None):
        raise ConfigError("--connect needs --from and --to, and cannot try the past (--at)")
    if words:
        parse_object(words)


def _object(
    words: tuple[str, ...], flags: _Flags, namespace: str, server: RestReader
) -> tuple[str, Json]:
    word, name = parse_object(words)
    reader = CachedReader(server, thorough=flags.verbose or flags.output == "json")
    kind = find_kind(word, server.served())
    try:
        answer = ask(kind, name, namespace, reader)
    except NotFoundError as error:
        if flags.at is None:
            raise
        hint = f"wherry history {word}/{name} shows when it existed"
        raise NotFoundError(f"at that time, {error.message}; {hint}") from error
    return format_text(answer, verbose=flags.verbose), to_json(answer)


def _everything(flags: _Flags, namespace: str, server: RestReader) -> tuple[str, Json]:
    namespace = "" if flags.all_namespaces else namespace
    found = survey(CachedReader(server), namespace)
    return format_survey(found, namespace, verbose=flags.verbose), survey_json(found)


def _connection(flags: _Flags, namespace: str, server: RestReader) -> tuple[str, Json]:
    word, name = parse_object((flags.source,))
    source = Ref(find_kind(word, server.served()), name, namespace)
    word, name, port = parse_target(flags.target)
    if flags.to_namespace and not word:
        raise ConfigError(
            "--to-namespace is for svc/NAME and pod/NAME; a host name is NAME.NAMESPACE"
        )
    target = (
        Ref(find_kind(word, server.served()), name, flags.to_namespace or namespace)
        if word
        else name
    )
    headers = tuple(map(_header, flags.header))
    request = Request((flags.method or "GET").upper(), flags.path or "/", headers)
    path = follow(
        CachedReader(server),
        source,
        target,
        port,
        flags.protocol or "",
        request,
        connect=flags.connect,
    )
    return format_path(path, verbose=flags.verbose), path_json(path)


def _header(text: str) -> tuple[str, str]:
    name, colon, value = text.partition(":")
    if not colon or not name.strip():
        raise ConfigError(f"cannot read --header {text!r}: expected NAME:VALUE")
    return name.strip().lower(), value.strip()
