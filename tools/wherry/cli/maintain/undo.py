"""`wherry undo`: brings back what was deleted, or takes back a change, after showing its plan."""

import asyncio
import os
import sys
from collections.abc import Collection, Iterable, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Annotated, Final, Literal

import click
import orjson

from wherry.api import kinds as k
from wherry.api.errors import ConfigError, NotFoundError, UnavailableError, WherryError
from wherry.api.yaml_text import encode_all
from wherry.cli.cluster_access_flags import ClusterAccessFlags, DataDir, Namespace
from wherry.cli.confirmation_flags import NOTHING_CHANGED
from wherry.cli.history import find_recorded_kind, print_line
from wherry.cli.shared_flags import MOMENT, MOMENTS, Yes
from wherry.client import history
from wherry.client.clock import SystemClock
from wherry.client.rest import RestApi
from wherry.control.explanation import Ref
from wherry.explain.answer_format import format_text
from wherry.explain.dispatch import explain_with_evidence, parse_object
from wherry.explain.past_reader import reader_at
from wherry.explain.reader import CachedReader
from wherry.machine.default_directory import default_directory
from wherry.process.flags import EXISTING_FILE, Argument, Command, Duration, Flag
from wherry.undo import report
from wherry.undo.plan import make_plan, wanted_secrets
from wherry.undo.ready_wait import TIMEOUT_S, expected_ready, wait_until_ready
from wherry.undo.risky_steps import Consent
from wherry.undo.state_plan_types import UndoPlan, UndoState
from wherry.undo.state_reader import read_undo_state
from wherry.undo.write import PlanWriter, field_manager

_INCOMPLETE: Final = 3
"""The exit code if something has not come back; 1 and 2 are a declined question and an error."""
_NOT_READY: Final = 4
_MAX_ANSWERS: Final = 5
_COLORS: Final = {"    +": "green", "    -": "red", "    @": "cyan"}


@dataclass(frozen=True, slots=True, kw_only=True)
class _UndoFlags:
    namespace: Namespace = ""
    to: Annotated[
        str,
        MOMENT,
        f"Go back to this time: {MOMENTS}.  [default: before the last change]",
    ] = ""
    dry_run: Annotated[bool, "Show the plan, and change nothing."] = False
    yes: Yes = False
    allow: Annotated[
        tuple[str, ...],
        click.Choice([each.value for each in Consent]),
        "Approve the steps that the plan lists separately, which --yes does not; may be repeated.",
    ] = ()
    timeout_s: Annotated[
        float,
        Duration(),
        "How long to wait until what was ready is ready again; 0 skips the wait.",
        Flag("--timeout"),
    ] = TIMEOUT_S
    wait: Annotated[bool, "Exit with 4 if something is not ready after --timeout."] = False
    output: Annotated[
        Literal["plan", "yaml", "json"],
        "yaml or json: print the objects except Secrets, and change nothing.",
        Flag("-o", "--output"),
    ] = "plan"
    sources: Annotated[
        tuple[Path, ...],
        EXISTING_FILE,
        "Another snapshot or backup with the values of Secrets; may be repeated.",
        Flag("--from", metavar="FILE"),
    ] = ()
    data_dir: DataDir = None
    access: ClusterAccessFlags


@click.command("undo", cls=Command)
def command(
    flags: _UndoFlags, words: Annotated[tuple[str, ...], Argument(metavar="TYPE/NAME")]
) -> None:
    """Bring back a deleted object, or take back the last change that a user made to it.

    A namespace or a CustomResourceDefinition comes back with its objects. The command shows its
    plan and asks. The values of Secrets are found only on a master, as root. After an interruption,
    run it again. It exits with 3 if something has not come back.
    """
    if not words:
        raise click.UsageError("name an object, such as deployment/web or namespace/shop")
    word, name = parse_object(words)
    plan = flags.access.run_with_api(lambda api: _build_undo_plan(api, flags, word, name))
    target = plan.situation.target
    given = {Consent(each) for each in flags.allow}
    if flags.output != "plan":
        steps, withheld = plan.filter_by_consents(given)
        objects, left = report.manifests(steps, target)
        if flags.output == "json":
            listed = {"apiVersion": "v1", "kind": "List", "items": objects}
            click.echo(orjson.dumps(listed, option=orjson.OPT_INDENT_2))
        else:
            click.echo(encode_all(objects), nl=False)
        _print_plan_lines(
            report.format_reasons("Left out:", plan.missing | withheld | left, target), err=True
        )
        return
    _print_plan_lines(report.format_plan(plan))
    click.echo()
    if flags.dry_run:
        click.echo(NOTHING_CHANGED)
        return
    if plan.steps and not flags.yes:
        given |= _prompt_for_consents(plan, given)
    perform = partial(_perform_plan, flags, plan, given)
    left, unready = flags.access.run_with_api(perform, user_agent=field_manager(plan.situation))
    if unready:
        _explain_unready(flags, unready, target)
    _print_plan_lines(report.format_reasons("Not restored:", left, target))
    if plan.missing_consents(given):
        again = _command_line(flags, plan.situation, plan.required_consents)
        print_line(f"To include the steps that need a consent, read them above, and run: {again}")
    if left:
        sys.exit(_INCOMPLETE)
    if unready and flags.wait:
        sys.exit(_NOT_READY)


def _print_plan_lines(lines: Iterable[str], *, err: bool = False) -> None:
    for line in lines:
        print_line(line, err=err, fg=_COLORS.get(line[:5]))


def _print_note(text: str) -> None:
    print_line(text, err=True)


async def _build_undo_plan(api: RestApi, flags: _UndoFlags, word: str, name: str) -> UndoPlan:
    await history.required_span(api)
    namespace = flags.namespace or api.config.namespace
    kind, is_served = await find_recorded_kind(api, word, namespace)
    if not is_served:
        definition = report.undo_command_line(Ref(k.CUSTOM_RESOURCE_DEFINITION, kind.qualified))
        raise ConfigError(
            f"the CRD of {kind.qualified} was deleted. To restore it with all its objects: "
            f"{definition}"
        )
    target = Ref(kind, name, namespace if kind.namespaced else "")
    situation = await read_undo_state(api, target, flags.to, _print_note)
    await _find_secret_values(api, flags, situation)
    plan = make_plan(situation)
    await PlanWriter(api, plan, _print_note).dry_run_plan()
    return plan


async def _find_secret_values(api: RestApi, flags: _UndoFlags, situation: UndoState) -> None:
    if not (wanted := wanted_secrets(situation)):
        return
    from wherry.undo.secret_values import SecretValueSearch  # late: it imports the whole store

    directory = _master_directory(flags.data_dir)
    search = SecretValueSearch(wanted, lambda text: _print_note(f"warning: {text}"))
    await search.run(api, directory, flags.sources, situation.time)
    situation.secrets = search.found
    if directory:
        situation.no_secrets = (
            f"neither the store and history in {directory} nor a snapshot or backup has that "
            "version; --from FILE names another"
        )


def _master_directory(given: Path | None) -> Path | None:
    """Return the data directory of this machine's master; None if the user can read none."""
    with suppress(ConfigError):
        directory = given or default_directory()
        if os.access(directory / "pki" / "ca.key", os.R_OK):
            return directory
    if given:
        raise ConfigError(f"--data-dir: {given} is not a master's data directory that you may read")
    return None


def _prompt_for_consents(plan: UndoPlan, given: set[Consent]) -> set[Consent]:
    """Ask for each missing consent, and then for the plan; return the consents."""
    if not (sys.stdin and sys.stdin.isatty()):
        raise ConfigError("nothing was changed, because there is no terminal to ask on: add --yes")
    missing = plan.missing_consents(given)
    agreed = {each for each in missing if click.confirm(f"{report.RISKS[each]}. Allow that?")}
    if steps := plan.filter_by_consents(given | agreed)[0]:
        click.confirm(f"Restore {len(steps)} object(s)?", abort=True)
    return agreed


def _command_line(flags: _UndoFlags, situation: UndoState, consents: Collection[Consent]) -> str:
    """Return this command for another run: with a time that does not move, and `consents`."""
    words = [f"--allow={each}" for each in Consent if each in consents]
    words += [f"--from={each}" for each in flags.sources]
    if flags.data_dir:
        words.append(f"--data-dir={flags.data_dir}")
    time = None if situation.cause else situation.time
    return report.undo_command_line(situation.target, time, [*words, *_access_words(flags)])


def _access_words(flags: _UndoFlags) -> list[str]:
    given = {"kubeconfig": flags.access.kubeconfig, "context": flags.access.context}
    return [f"--{name}={value}" for name, value in given.items() if value]


async def _perform_plan(
    flags: _UndoFlags, plan: UndoPlan, given: set[Consent], api: RestApi
) -> tuple[dict[Ref, str], list[Ref]]:
    """Write and wait; return what is not restored, with the reasons, and what is not ready."""
    steps, withheld = plan.filter_by_consents(given)
    writer = PlanWriter(api, plan, _print_note)
    try:
        await writer.perform(steps)
    except (UnavailableError, asyncio.CancelledError):
        again = _command_line(flags, plan.situation, given)
        _print_note(f"interrupted after {len(writer.done)} object(s). To continue: {again}")
        raise
    left = plan.missing | withheld | writer.failed
    is_observed = flags.wait or (writer.done and flags.timeout_s)
    expected = expected_ready(plan, left) if is_observed else []
    unready = await wait_until_ready(api, writer, expected, flags.timeout_s, _print_note)
    left |= writer.failed
    _print_plan_lines(report.format_set_aside(writer.set_aside))
    if expected and not unready:
        click.echo(f"{len(expected)} object(s) are ready again.")
    if writer.done or left:
        click.echo(
            f"{len(writer.done)} object(s) restored{', but not all are ready' if unready else ''}."
        )
    elif not unready:
        print_line(report.describe_empty_plan(plan))
    return left, unready


def _explain_unready(flags: _UndoFlags, unready: Sequence[Ref], target: Ref) -> None:
    """Print the answers of `wherry why` for objects that were ready before the mistake."""
    names = ", ".join(report.display_name(ref, target) for ref in unready)
    _print_plan_lines(["", f"Not ready after {flags.timeout_s:g} s: {names}"])
    with closing(reader_at(flags.access.load_config(), SystemClock(), None)) as server:
        reader = CachedReader(server)
        for ref in unready[:_MAX_ANSWERS]:
            try:
                answer = explain_with_evidence(ref.kind, ref.name, ref.namespace, reader)
                text = format_text(answer, verbose=False, flags=_access_words(flags))
            except NotFoundError:
                text = f"{ref} does not exist: its controller has not made it again"
            except WherryError as error:
                text = f"{ref}: {error}"
            for line in ("", *text.splitlines()):
                print_line(line)
