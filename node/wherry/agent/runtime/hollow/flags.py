"""Flags about the rules of hollow nodes, which `wherry up` passes on to `wherry agent`."""

from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

from wherry.api.errors import ConfigError
from wherry.process.flags import FILE

if TYPE_CHECKING:
    from wherry.agent.runtime.hollow.rules import HollowRule


@dataclass(frozen=True, slots=True, kw_only=True)
class HollowFlags:
    """How pods behave on hollow nodes."""

    hollow_complete_jobs: Annotated[bool, "Hollow pods of Jobs succeed after a second."] = False
    hollow_check_references: Annotated[
        bool, "A hollow pod does not start while its ConfigMap or Secret is missing."
    ] = False
    hollow_rules: Annotated[
        Path | None, FILE, "YAML file that says how hollow pods behave; read again when it changes."
    ] = None

    def rules(self) -> tuple["HollowRule", ...]:
        """Return the simulation rules of the two boolean flags, then those of `--hollow-rules`.

        Raises:
            ConfigError: the file cannot be used.
        """
        from wherry.agent.runtime.hollow import rules  # only here: it loads the agent's views

        return (
            *([rules.COMPLETE_JOBS] if self.hollow_complete_jobs else ()),
            *([rules.CHECK_REFERENCES] if self.hollow_check_references else ()),
            *(rules.parse_rules(self.hollow_rules) if self.hollow_rules else ()),
        )

    def agent_arguments(self, *, has_hollow_nodes: bool) -> tuple[str, ...]:
        """Check the flags, and return them as arguments for `wherry agent`.

        Raises:
            ConfigError: the file cannot be used, or the flags would have no effect.
        """
        given = (
            *(["--hollow-complete-jobs"] if self.hollow_complete_jobs else ()),
            *(["--hollow-check-references"] if self.hollow_check_references else ()),
            *(["--hollow-rules", str(self.hollow_rules.absolute())] if self.hollow_rules else ()),
        )
        if given and not has_hollow_nodes:
            raise ConfigError(f"{given[0]} is a flag of nodes with --runtime hollow")
        if self.hollow_rules:
            self.rules()
        return given
