"""The steps of a rotation, its state, and the decision what happens next. Pure.

    step      ca                       service-account            token
    prepare   every machine answers; nothing changes, and the rotation can be aborted
    trust     ca.crt: old, new         sa.key: old, new
    switch    ca.crt: new, old         sa.key: new, old
    renew     nodes get certificates   pods get tokens
    retire    ca.crt: new              sa.key: new                join.token: new

The first entry of a file signs, and all entries are trusted. A step begins when every machine has
finished the one before, so any two machines are at most one step apart and accept each other.

Within a step the masters go first, one at a time, because each restarts processes and the store
needs a majority. The nodes follow one at a time, because each restarts the agent through which its
webhooks are reached. Then the command changes the cluster's objects.
"""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Final

import msgspec


class RotatedCredential(StrEnum):
    """The credential that a rotation replaces; the values are `wherry rotate`'s subcommands."""

    TOKEN = "token"  # noqa: S105
    SERVICE_ACCOUNT = "service-account"
    CA = "ca"


class RotationStep(StrEnum):
    """The steps of a rotation, in their order."""

    PREPARE = "prepare"
    TRUST = "trust"
    SWITCH = "switch"
    RENEW = "renew"
    RETIRE = "retire"


ADDONS: Final = "addon-"
"""In `StepRequirements.restarts`: the processes of all add-ons."""


@dataclass(frozen=True, slots=True)
class StepRequirements:
    """What one step of a credential rotation requires of the masters and nodes.

    Attributes:
        summary: What holds after the step.
        restarts: Processes that a master restarts. They read the files at their start, and the
            restart ends their open connections. Overlay, proxy and DNS only are clients, which
            notice new certificates by themselves.
        nodes: The nodes take part; after `prepare`, each restarts its agent.
        grace: Pods get time to read their changed files before the next step.
    """

    summary: str
    restarts: tuple[str, ...] = ()
    nodes: bool = False
    grace: bool = False


_IF_LONG: Final = "if it persists, see 'wherry status' there"
_SIGNERS: Final = ("apiserver", "controller-manager")
_SERVERS: Final = ("store", *_SIGNERS, ADDONS, "agent")
STEPS: Final[Mapping[RotatedCredential, Mapping[RotationStep, StepRequirements]]] = {
    RotatedCredential.TOKEN: {
        RotationStep.PREPARE: StepRequirements("every master answers"),
        RotationStep.RETIRE: StepRequirements("the masters accept no earlier token"),
    },
    RotatedCredential.SERVICE_ACCOUNT: {
        RotationStep.PREPARE: StepRequirements("every machine answers", nodes=True),
        RotationStep.TRUST: StepRequirements(
            "the masters accept tokens of both keys", ("apiserver",)
        ),
        RotationStep.SWITCH: StepRequirements("the masters sign with the new key", _SIGNERS),
        RotationStep.RENEW: StepRequirements(
            "pods and Secrets get new tokens", (ADDONS, "agent"), nodes=True, grace=True
        ),
        # An agent remembers the tokens that it has accepted at port 10250.
        RotationStep.RETIRE: StepRequirements(
            "tokens of the old key are refused", (*_SIGNERS, "agent"), nodes=True
        ),
    },
    RotatedCredential.CA: {
        RotationStep.PREPARE: StepRequirements("every machine answers", nodes=True),
        RotationStep.TRUST: StepRequirements(
            "machines and pods trust both CAs", _SERVERS, nodes=True, grace=True
        ),
        RotationStep.SWITCH: StepRequirements(
            "the masters get certificates from the new CA", _SERVERS
        ),
        RotationStep.RENEW: StepRequirements(
            "the nodes get certificates from the new CA", nodes=True
        ),
        RotationStep.RETIRE: StepRequirements(
            "certificates of the old CA are refused", _SERVERS, nodes=True
        ),
    },
}


class RotationState(msgspec.Struct, frozen=True, kw_only=True):
    """The state of a credential rotation in progress, as it is kept in the store.

    Attributes:
        id: Random; tells it from earlier rotations.
        credential: What it replaces.
        step: The step under way.
        turn: The master that may take the step now.
        authority: The new authority's certificate, PEM.
        sealed: The new key or token, encrypted for each master, by name.
        skipped: Nodes that it does not wait for.
        algorithm: Of the new ServiceAccount key.
    """

    id: str
    credential: RotatedCredential
    step: RotationStep = RotationStep.PREPARE
    turn: str = ""
    authority: bytes = b""
    sealed: dict[str, bytes] = {}
    skipped: tuple[str, ...] = ()
    algorithm: str = ""

    @property
    def step_requirements(self) -> StepRequirements:
        """Return which processes the current step restarts, and whether nodes act in it."""
        return STEPS[self.credential][self.step]

    @property
    def completion_marker(self) -> str:
        """Return `ID/STEP`, which a machine reports once it has completed the current step."""
        return f"{self.id}/{self.step}"

    @property
    def next_step(self) -> RotationStep | None:
        """Return the next step, None after the last."""
        steps = list(STEPS[self.credential])
        return next(iter(steps[steps.index(self.step) + 1 :]), None)

    def without_secrets(self) -> "RotationState":
        """Return the copy of the state that is sent to nodes, without the encrypted secrets."""
        return RotationState(
            id=self.id, credential=self.credential, step=self.step, authority=self.authority
        )

    def unfinished_message(self, directory: object | None = None) -> str:
        """Return the message that a rotation is unfinished, with the command that continues it.

        A master passes its data `directory`, which the command then names.
        """
        command = f"wherry rotate {self.credential}"
        where = f"'{command} --data-dir {directory}'" if directory else f"{command} on a master"
        return f"{command} has not finished; if it does not run any more, continue it: {where}"


class MasterReport(msgspec.Struct, frozen=True, kw_only=True):
    """A master's report of its progress in a credential rotation.

    Attributes:
        id: The rotation.
        name: The master.
        done: `RotationState.completion_marker` of the last step that it has taken.
        recipient: The public key for which the new credential is to be encrypted.
        problem: Why it cannot take the step under way.
        retired: The fingerprints of the credentials that it no longer has.
        algorithms: Of the ServiceAccount keys that it can use. Only a master of 0.6.0 reads them.
    """

    id: str
    name: str
    done: str = ""
    recipient: bytes = b""
    retired: dict[str, str] = {}
    algorithms: tuple[str, ...] = ()
    problem: str = ""


@dataclass(frozen=True, slots=True)
class RotationWait:
    """The decision that a rotation must wait; each reason names a machine and the remedy."""

    reasons: tuple[str, ...]
    usual: bool = False
    """Machines are at work, which takes its time."""


@dataclass(frozen=True, slots=True)
class NextMaster:
    """The decision that `master` is next to perform the current rotation step."""

    master: str


def next_for_masters(
    state: RotationState,
    masters: Sequence[str],
    reports: Mapping[str, MasterReport],
    down: Collection[str],
) -> RotationWait | NextMaster | None:
    """Decide whether a rotation step waits, or which master acts next; None if all are done.

    Args:
        state: The rotation.
        masters: The members of the store.
        reports: By name; those of this rotation.
        down: Masters whose store or API server does not answer.
    """
    pending = [
        name
        for name in masters
        if name not in reports or reports[name].done != state.completion_marker
    ]
    problems = [
        f"master {name}: {reports[name].problem}"
        for name in pending
        if name in reports and reports[name].problem
    ]
    if problems:
        return RotationWait(tuple(problems))
    if state.turn in pending:
        return RotationWait((f"master {state.turn} is running this step; {_IF_LONG}",), usual=True)
    if down:  # a restart beside a master that is down may cost the majority
        return RotationWait(tuple(_master_down_message(name) for name in masters if name in down))
    if not pending:
        return None
    if state.step is RotationStep.PREPARE:
        return RotationWait(tuple(_master_silent_message(name) for name in pending))
    return NextMaster(pending[0])


def _master_down_message(master: str) -> str:
    return (
        f"master {master} is down or not ready; start it, or remove it (see 'wherry docs masters')"
    )


def _master_silent_message(master: str) -> str:
    return f"master {master} has not answered; it needs a running 'wherry up'"


@dataclass(frozen=True, slots=True)
class NodeProgress:
    """The progress of a worker node in a rotation, read from its Node's annotations.

    Attributes:
        name: Of the Node.
        ready: Its condition Ready.
        order: The signed state in its annotation.
        done: `RotationState.completion_marker` of the last step that it has taken.
        problem: Why it cannot take the step under way.
    """

    name: str
    ready: bool
    order: str = ""
    done: str = ""
    problem: str = ""


def nodes_allowed_to_act(
    state: RotationState, nodes: Sequence[NodeProgress], ordered: Collection[str]
) -> list[NodeProgress]:
    """Return the nodes that may take the step now; those in `ordered` have been told already.

    Only one Ready node takes a step at a time. The others serve no webhook or are not waited for,
    so they get their order at once, and find it when they return.
    """
    pending = [node for node in nodes if node.done != state.completion_marker]
    if state.step is RotationStep.PREPARE:
        return pending
    queue = [node.name for node in pending if node.ready and node.name not in state.skipped]
    turn = [name for name in queue if name in ordered] or queue[:1]
    return [node for node in pending if node.name in turn or node.name not in queue]


def next_for_nodes(state: RotationState, nodes: Sequence[NodeProgress]) -> RotationWait | None:
    """Return a wait that names the nodes which have not completed the step.

    The result is None if every node has completed it or is skipped.
    """
    reasons = []
    pending = [
        n for n in nodes if n.done != state.completion_marker and n.name not in state.skipped
    ]
    for node in pending:
        skip = f"or continue without it: --skip-node {node.name}"
        if not node.ready:
            reasons.append(f"node {node.name} is not Ready; start it, {skip}")
        elif node.problem:
            reasons.append(f"node {node.name}: {node.problem}; fix that, {skip}")
        elif state.step is RotationStep.PREPARE:
            reasons.append(
                f"node {node.name} has not answered; it needs 'wherry up' of a release that has "
                f"'wherry rotate': start or upgrade it, {skip}"
            )
        else:
            reasons.append(f"node {node.name} is running this step; {_IF_LONG}, {skip}")
    usual = state.step is not RotationStep.PREPARE and all(
        n.ready and not n.problem for n in pending
    )
    return RotationWait(tuple(reasons), usual) if reasons else None
