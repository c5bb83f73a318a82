"""The flags of every command that goes back, and how it shows its plan and asks."""

import sys
from dataclasses import dataclass
from typing import TYPE_CHECKING, Annotated, Final, Literal

import click

from wherry.process.flags import Flag

if TYPE_CHECKING:
    from wherry.machine.step_back.plan import Plan

NOTHING_CHANGED: Final = "--dry-run: nothing was changed"
EtcdObjectsFlag = Annotated[
    Literal["keep", "replace"] | None,
    "If etcd holds this cluster: keep its objects and restore only keys and settings, or replace them.",
]


@dataclass(frozen=True, slots=True, kw_only=True)
class Consent:
    """`--dry-run` and `--yes`."""

    dry_run: Annotated[bool, "List every change, and make none."] = False
    yes: Annotated[
        bool,
        "On a terminal, do not ask before data is lost or access returns; also WHERRY_YES=1.",
        Flag(envvar="WHERRY_YES"),
    ] = False

    def review(self, plan: "Plan", *, force: bool = False) -> None:
        """Print `plan`, and ask for consent if it needs that and a person can answer.

        Raises:
            ConfigError: the plan has a refusal that `force` does not override.
            click.Abort: the answer is no.
        """
        # Late: a member of the store imports this module for the flags alone.
        from wherry.machine.step_back.report import format_plan, raise_refusal

        click.echo("\n".join(format_plan(plan, whole=self.dry_run)))
        raise_refusal(plan, force=force)
        on_terminal = all(stream and stream.isatty() for stream in (sys.stdin, sys.stdout))
        if plan.needs_consent and on_terminal and not (self.yes or self.dry_run):
            click.confirm("Go on?", abort=True)
