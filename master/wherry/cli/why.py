"""`wherry why`: reads the flags, asks, prints."""

import os
from pathlib import Path

import click

from wherry.cli.kubeconfig_command import read, user_files
from wherry.explain.answer import format_json, format_text
from wherry.explain.ask import ask, find_kind, parse_object
from wherry.explain.reader import CachedReader
from wherry.explain.server import Server, find_access
from wherry.process.clock import SystemClock


@click.command("why", context_settings={"show_default": True})
@click.argument("object_", metavar="TYPE/NAME", nargs=-1, required=True)
@click.option("-n", "--namespace", default="", help="Its namespace.  [default: the context's]")
@click.option("-v", "--verbose", is_flag=True, help="Also show every node, pod, score and event.")
@click.option(
    "-o",
    "--output",
    type=click.Choice(["text", "json"]),
    default="text",
    help="For people or programs.",
)
@click.option(
    "--kubeconfig",
    type=click.Path(exists=True, dir_okay=False, path_type=Path),
    default=None,
    help="As kubectl's.  [default: $KUBECONFIG, ~/.kube/config]",
)
@click.option(
    "--context", default="", help="Context of the kubeconfig.  [default: the current one]"
)
def command(
    object_: tuple[str, ...],
    namespace: str,
    verbose: bool,
    output: str,
    kubeconfig: Path | None,
    context: str,
) -> None:
    """Say why an object is as it is, what would help, and who acts next.

    Such as `wherry why pod/web`, `deployment/web`, `service/web` or `job/backup`.
    """
    word, name = parse_object(object_)
    paths = [kubeconfig] if kubeconfig else user_files(os.environ, Path.home())
    access = find_access([(path, read(path)) for path in paths], context)
    server = Server(access, SystemClock())
    try:
        kind = find_kind(word, server.served())
        reader = CachedReader(server, thorough=verbose or output == "json")
        answer = ask(kind, name, namespace or access.namespace, reader)
    finally:
        server.close()
    if output == "json":
        click.echo(format_json(answer), nl=False)
    else:
        click.echo(format_text(answer, verbose=verbose), nl=False)
