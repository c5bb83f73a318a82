"""The flags of every command that goes back, and how it shows its plan and asks."""

import sys
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Final, Literal, TypeVar

import click

from wherry.api.errors import ConfigError
from wherry.cli.shared_flags import Yes
from wherry.machine.step_back.consequences import StepBackPlan
from wherry.machine.step_back.plan_format import format_plan, raise_refusal
from wherry.process.flags import FILE, Flag

T = TypeVar("T")
NOTHING_CHANGED: Final = "--dry-run: nothing was changed"
RecoveryFileFlag = Annotated[
    Path | None, FILE, "Opens an encrypted archive, unless this master's store has the key."
]
KeepNodesFlag = Annotated[
    bool, "With a recovery file: finish although nodes with PVCs do not answer; their pods wait."
]
LostNodeFlag = Annotated[
    tuple[str, ...],
    "With a recovery file: a node that is lost for good, whose PVCs come here; repeat for several.",
    Flag(metavar="NAME"),
]
EtcdObjectsFlag = Annotated[
    Literal["keep", "replace"] | None,
    (
        "If etcd holds this cluster: keep its objects and restore only keys and settings, or "
        "replace them."
    ),
]


@dataclass(frozen=True, slots=True, kw_only=True)
class ConsentFlags:
    """`--dry-run` and `--yes`."""

    dry_run: Annotated[bool, "List every change, and make none."] = False
    yes: Yes = False

    def confirm_plan(
        self,
        make_plan: Callable[[], tuple[StepBackPlan, T]],
        *,
        force: bool = False,
        stop: Callable[[], bool] = bool,
    ) -> T:
        """Print a plan, ask for consent if it needs that, and return what was prepared with it.

        `stop` is called after the consent, and tells whether it has stopped a running master. A
        question can wait for hours, while a master starts or a user is removed. So the plan is made
        again after an answer or a stop, and the command asks again if it has got worse.

        Raises:
            ConfigError: the plan has a refusal that `force` does not override, or needs a consent
                for which there is no terminal.
            click.Abort: the answer is no.
        """
        agreed: StepBackPlan | None = None
        while True:
            plan, prepared = make_plan()
            if agreed is None:
                click.echo("\n".join(format_plan(plan, whole=self.dry_run)))
                news = plan
            elif (news := plan.new_since(agreed)).consequences:
                click.echo("The cluster has changed meanwhile; these changes are new.")
                click.echo("\n".join(format_plan(news, whole=False)))
            raise_refusal(plan, force=force)
            if self.dry_run:
                return prepared
            has_asked = news.needs_consent and ask_consent(yes=self.yes)
            if not (stop() or has_asked):
                return prepared
            agreed = plan
            del prepared  # it may hold a whole store


def ask_consent(*, yes: bool) -> bool:
    """Ask "Go on?" unless `yes` has answered that; return whether the owner was asked.

    Raises:
        ConfigError: there is no terminal, so nobody has seen the question.
        click.Abort: the answer is no.
    """
    if yes:
        return False
    if not all(stream and stream.isatty() for stream in (sys.stdin, sys.stdout)):
        raise ConfigError(
            "nothing was changed: this may lose data or give access back, and there is no terminal "
            "to ask on. Add --yes to go on"
        )
    return click.confirm("Go on?", abort=True)
