"""`wherry why`: reads the flags, asks, prints."""

from contextlib import closing
from pathlib import Path

import click

from wherry.api.discovery import find_kind
from wherry.client.clock import SystemClock
from wherry.client.kubeconfig import load
from wherry.explain.answer import format_json, format_text
from wherry.explain.ask import ask, parse_object
from wherry.explain.reader import CachedReader
from wherry.explain.rest_reader import RestReader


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
    config = load(kubeconfig, context)
    with closing(RestReader(config, SystemClock())) as server:
        kind = find_kind(word, server.served())
        reader = CachedReader(server, thorough=verbose or output == "json")
        answer = ask(kind, name, namespace or config.namespace, reader)
    if output == "json":
        click.echo(format_json(answer), nl=False)
    else:
        click.echo(format_text(answer, verbose=verbose), nl=False)
