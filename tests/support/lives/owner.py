"""An owner who follows the manual and the printed remedies, and checks the cluster after each step.

m1 is the first master and a hollow node; every restore happens there. m2 and m3 may join as
masters. m4 joins and leaves again, to show that a status of OK is true.
"""

import itertools
import re
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from random import Random
from typing import Final, NamedTuple

from support.lives import model
from support.lives.model import ABSENT, ACCEPTED, FENCED, IDENTITY, KEY, REFUSED, Fact, Kind
from support.lives.shell import Result, Shell

DATA: Final = "/var/lib/wherry"
SOCKET: Final = f"--socket {DATA}/store.sock"
USERS: Final = ("ann", "bob", "eve")
_KILLED: Final = 137


class Step(NamedTuple):
    """`choice` picks among users or backups. The step's command dies at its effect `kill_at`."""

    name: str
    choice: int = 0
    kill_at: int = 0

    def __str__(self) -> str:
        return f"{self.name}:{self.choice}:{self.kill_at}"


class ViolationError(Exception):
    """The cluster broke the rule `rule`. The last line of the shell's script shows that."""

    def __init__(self, rule: str, detail: str) -> None:
        super().__init__(f"{rule}\n{detail}")
        self.rule = rule


@dataclass(frozen=True)
class Backup:
    """The files are `path` with .tar and, if the cluster had its own store, with .snap."""

    path: str
    values: model.Values
    has_snapshot: bool


class Owner:
    def __init__(self, shell: Shell) -> None:
        self.shell = shell
        self.values: dict[Fact, str] = {KEY: IDENTITY}
        self.removed: set[Fact] = set()
        self.masters = ["m1"]
        self.backups: list[Backup] = []
        self.keys = [IDENTITY]
        """Every encryption key that there ever was: the owner keeps copies."""
        self.is_on_etcd = False
        self.counts = Counter[str]()
        """The kills, remedies and joins that really happened."""
        self._has_etcd = False
        self._numbers = itertools.count(1)
        self._step = Step("")

    # -- Commands and checks

    def run(self, line: str, rule: str = "") -> str:
        """Run a line that must succeed."""
        code, output = self.shell.run(line)
        if code:
            raise ViolationError(rule or f"{self._step.name} works as the manual says", output)
        return output

    def run_killable(self, machine: str, command: str) -> Result:
        """Run the step's main command. If it is killed, run it again, as the manual says."""
        if self._step.kill_at:
            first = self.shell.run(f"kill_at {self._step.kill_at} {machine} {command}")
            self._step = self._step._replace(kill_at=0)
            if first.code != _KILLED:
                return first
            self.counts["kills"] += 1
            self._check_after_kill()
        return self.shell.run(f"on {machine} {command}")

    def complete(self, machine: str, command: str) -> str:
        """Like `run_killable`, for a command that must succeed."""
        code, output = self.run_killable(machine, command)
        if code:
            raise ViolationError(f"{self._step.name} works as the manual says", output)
        return output

    def _check_after_kill(self) -> None:
        if not self._step.name.startswith("rotate"):
            return
        code, output = self.shell.run("on m1 wherry status", record=False)
        if code == 0:
            self.check_join()
        elif "rotat" in output and not re.search(r"'wherry rotate [a-z-]+", output):
            self.run("on m1 wherry status | grep 'wherry rotate'", "status names a remedy")

    def observe(self, machine: str, fact: Fact, allowed: set[str], name: str = "") -> str:
        line = f"expect '{'|'.join(sorted(allowed))}' {fact.kind} {machine} {name or fact.name}"
        code, found = self.shell.run(line, record=False)
        if code:
            self.shell.lines.append(line)
            rule = f"{fact.kind} changes only as the step or its plan says"
            raise ViolationError(rule, f"{line}: {found}")
        return found

    def check_values(self, step_back: model.StepBack | None = None) -> None:
        """Compare every master with the model, and take over what `step_back` has changed."""
        probe = self.create_secret()
        for fact, value in self.values.items():
            allowed = {value}
            if step_back and fact.name != probe:
                allowed = model.allowed_values(fact, value, step_back)
            asked = self.masters if fact.kind in model.CREDENTIALS else self.masters[-1:]
            for machine in asked:
                allowed = {self.observe(machine, fact, allowed, probe if fact == KEY else "")}
            self.values[fact] = found = allowed.pop()
            if fact.kind is Kind.USER_TOKEN and found == ACCEPTED:
                self.removed.discard(fact)
            elif step_back and f"lost: user {fact.user}" in step_back.plan:
                self.removed.add(fact)

    def await_status(self) -> None:
        for machine in self.masters:
            self.run(f"within is_well {machine}", "status becomes OK")

    def check_join(self) -> None:
        self.join("m4", "status is OK only if a master can join")
        self.remove("m4")
        self.counts["trial joins"] += 1

    def check_new_user(self) -> None:
        command = f"on m1 wherry user add trial{next(self._numbers)} -n trial > $dir/trial"
        self.run(command, "status is OK only if a user can be added")

    def perform(self, step: Step, *, tries_join: bool = True) -> None:
        """Take a step, and check everything.

        Raises:
            ViolationError: a rule is broken.
        """
        self._step = step
        self.shell.comment(str(step))
        STEPS[step.name].perform(self, step.choice)
        self.await_status()
        self.check_values()
        self.check_new_user()
        if tries_join and STEPS[step.name].changes_masters:
            self.check_join()

    # -- Parts of steps

    def found_cluster(self) -> None:
        self.run("printf '%s\\n' --runtime=hollow --address=192.168.56.11 > $dir/m1/flags")
        self.run("start m1; on m1 wherry recovery setup $dir/recovery.yaml")
        self.copy_credential(Kind.CERTIFICATE)
        self.copy_credential(Kind.JOIN_TOKEN)

    def copy_credential(self, kind: Kind) -> None:
        name = f"{kind}{next(self._numbers)}"
        if kind is Kind.CERTIFICATE:
            self.run(f"cat $dir/m1/wherry/pki/admin.{{crt,key}} > $dir/{name}.pem")
        else:
            self.run(f"cp $dir/m1/wherry/join.token $dir/{name}.token")
        self.values[Fact(kind, name)] = ACCEPTED

    def create_secret(self) -> str:
        name = f"s{next(self._numbers)}"
        self.run(f"on m1 kubectl create secret generic {name} --from-literal value=first")
        self.values[Fact(Kind.SECRET, name)] = "first"
        return name

    def facts(self, kind: Kind, *, without: str = "") -> list[Fact]:
        return [f for f, value in self.values.items() if f.kind is kind and value != without]

    @property
    def users(self) -> list[str]:
        return sorted({token.user for token in self.facts(Kind.USER_TOKEN, without=REFUSED)})

    def print_kubeconfig(self, user: str) -> None:
        """Run `wherry user add`, and try its kubeconfig."""
        token = Fact(Kind.USER_TOKEN, f"{user}-{next(self._numbers)}")
        file = f"$dir/{token.name}.kubeconfig"
        said = self.complete("m1", f"wherry user add {user} --namespace {user} > {file}")
        self.run(f"on m1 kubectl --kubeconfig {file} get pods", "'user add' gives a kubeconfig")
        self.values[token] = ACCEPTED
        if "not fenced" not in said:
            self.values[Fact(Kind.FENCE, user)] = FENCED

    def join(self, machine: str, rule: str = "", *, again: bool = False) -> None:
        self.run("token=$(on m1 wherry token create --role master)", rule)
        role = "--again" if again else "--role master"
        command = f"wherry join $token {role} --server https://192.168.56.11:6443"
        code, said = (
            self.shell.run(f"on {machine} {command}")
            if rule
            else self.run_killable(machine, command)
        )
        copied = set[str]()
        while code:
            file = re.search(r"copy /var/lib/(\S+) from a master", said)
            if file is None or file[1] in copied:
                raise ViolationError(rule or "a master joins as the manual says", said)
            copied.add(file[1])
            self.counts["remedies"] += 1
            self.run(f"install -D -m 600 $dir/m1/{file[1]} $dir/{machine}/{file[1]}")
            code, said = self.shell.run(f"on {machine} {command}")
        self.run(f"rm -f $dir/{machine}/flags; start {machine}", rule)
        self.run(f"within has_vote {machine}", rule)

    def remove(self, machine: str) -> None:
        if self.is_on_etcd:
            self.run(f"stop {machine}; on m1 wherry datastore remove-master {machine}")
        else:
            self.run(f"on m1 wherry store member remove $(member_id {machine}) {SOCKET}")
            self.run(f"stop {machine}")
        self.run(f"lose_disk {machine}")

    def restart_with_keys(self, *names: str) -> None:
        for machine in self.masters:
            self.run(f"set_keys {machine} {' '.join(dict.fromkeys(names))}; restart {machine}")

    def skip_old_lease(self) -> None:
        """Spare the 15 s in which the controller manager waits for a restored or moved Lease."""
        self.shell.run("on m1 kubectl delete lease -n kube-system kube-controller-manager")

    def stop_all(self) -> None:
        self.run(f"stop {' '.join(self.masters)}")

    def save(self, *, with_snapshot: bool) -> Backup:
        path = f"$dir/backup{next(self._numbers)}"
        self.complete("m1", f"wherry backup {path}.tar")
        if with_snapshot:
            self.run(f"on m1 wherry store snapshot save {path}.snap {SOCKET}")
        self.backups.append(Backup(path, dict(self.values), with_snapshot))
        return self.backups[-1]

    def choose_backup(self, choice: int) -> Backup:
        return self.backups[choice % len(self.backups)]

    def restore_archive(
        self, backup: Backup, *flags: str, prefers: tuple[str, ...], has_disk: bool = True
    ) -> None:
        """Restore on the stopped m1. A refusal gets the first of `prefers` that it names."""
        words = [f"wherry restore {backup.path}.tar --recovery-file $dir/recovery.yaml", *flags]
        has_put_keys = False
        while (shown := self.shell.run(f"on m1 {' '.join(words)} --dry-run")).code:
            refusal = shown.output.rpartition("wherry: ")[2]
            self.counts["remedies"] += 1
            named = (flag for flag in prefers if flag in refusal and flag not in words)
            if remedy := next(named, ""):
                words.append(remedy)
            elif (
                file := re.search(r"Put the newest file .* at (/\S+),", refusal)
            ) and not has_put_keys:
                self.run(f"write_keys m1 {file[1]} {self.values[KEY]} {IDENTITY}")
                has_put_keys = True
            else:
                raise ViolationError("a refused restore names a remedy that ends it", shown.output)
        plan = model.parse_plan(shown.output)
        if has_disk:
            self.require_known_present(plan)
        self.complete("m1", " ".join(words))
        self.run("rm -f $dir/m1/flags")
        step_back = model.StepBack(
            plan=plan,
            saved=backup.values,
            removed=frozenset(self.removed),
            keeps_objects="--etcd-objects keep" in words,
            keeps_credentials="--keep-credentials" in words,
        )
        self.start_lone_master(step_back)

    def require_known_present(self, plan: frozenset[str]) -> None:
        """Check the plan of the script's last line."""
        if model.UNKNOWN in plan:
            self.shell.lines[-1] = f"! {self.shell.lines[-1]} | grep '{model.UNKNOWN}'"
            raise ViolationError("a plan knows a present that can be read", "\n".join(plan))

    def start_lone_master(
        self, step_back: model.StepBack | None, *, has_same_keys: bool = False
    ) -> None:
        """Start m1 after a restore, check it, and bring the other masters back."""
        others = self.masters[1:]
        self.masters = ["m1"]
        self.run("start m1")
        self.skip_old_lease()
        self.is_on_etcd = self.shell.run("is_on_etcd", record=False).code == 0
        self.check_values(step_back)
        for machine in others:
            if has_same_keys and not self.is_on_etcd:
                self.complete(machine, "wherry join --again")
                self.run(f"start {machine}; within has_vote {machine}")
            else:
                self.join(machine, again=True)
            self.masters.append(machine)

    # -- Steps

    def write(self, choice: int) -> None:
        secrets = self.facts(Kind.SECRET, without=ABSENT)
        changed, deleted = Random(choice).choices(secrets, k=2)
        self.values[changed] = value = f"v{next(self._numbers)}"
        patch = f"""'{{"stringData": {{"value": "{value}"}}}}'"""
        self.run(f"on {self.masters[-1]} kubectl patch secret {changed.name} -p {patch}")
        self.run(f"on m1 kubectl delete secret {deleted.name}")
        self.values[deleted] = ABSENT

    def add_user(self, choice: int) -> None:
        self.print_kubeconfig(USERS[choice % len(USERS)])

    def remove_user(self, choice: int) -> None:
        user = self.users[choice % len(self.users)]
        is_killed = self._step.kill_at > 0
        code, said = self.run_killable(self.masters[-1], f"wherry user remove {user}")
        if code and not (is_killed and f"there is no user {user}" in said):
            raise ViolationError("a user can be removed", said)
        tokens = {token for token in self.facts(Kind.USER_TOKEN) if token.user == user}
        self.values |= dict.fromkeys(tokens, REFUSED)
        self.removed |= tokens

    def fence(self, choice: int) -> None:
        """Fence a namespace that earlier backups may have without a fence, or end its fence."""
        fact = Fact(Kind.FENCE, "default")
        is_fenced = self.values.get(fact) == FENCED
        label = "wherry.io/fenced-" if is_fenced else "wherry.io/fenced=true"
        self.run(f"on {self.masters[choice % len(self.masters)]} kubectl label ns default {label}")
        self.values[fact] = ABSENT if is_fenced else FENCED

    def rotate(self, credential: str, kind: Kind, choice: int) -> None:
        users = self.users
        machine = self.masters[choice % len(self.masters)]
        grace = "" if credential == "token" else " --grace 0s"
        said = self.complete(machine, f"wherry rotate {credential} --timeout 3m{grace}")
        self.values |= dict.fromkeys(self.facts(kind), REFUSED)
        if kind is Kind.CERTIFICATE:  # every join token has the hash of the CA
            self.values |= dict.fromkeys(self.facts(Kind.JOIN_TOKEN), REFUSED)
        if kind is not Kind.USER_TOKEN:
            self.copy_credential(kind)
        if "wherry user add" in said:
            self.counts["remedies"] += bool(users)
            for user in users:
                self.print_kubeconfig(user)
        for user in users:
            newest = [t for t in self.facts(Kind.USER_TOKEN, without=REFUSED) if t.user == user][-1]
            command = f"on m1 kubectl --kubeconfig $dir/{newest.name}.kubeconfig get pods"
            self.run(command, "a rotation says when users need a new kubeconfig")

    def change_key(self, _choice: int) -> None:
        old = [self.values[KEY], *self.keys]
        new = f"key{next(self._numbers)}"
        if len(self.masters) > 1:
            self.restart_with_keys(*old, new)
        self.restart_with_keys(new, *old)
        if self.is_on_etcd:
            self.run("on m1 kubectl get secrets -A -o json | on m1 kubectl replace -f -")
        else:
            for machine in self.masters:
                flag = f"--encryption-provider-config $(key_file {machine})"
                code, said = self.run_killable(machine, f"wherry secrets-encrypt reencrypt {flag}")
                if code > 1 or "current objects" in said:  # 1: it has found older copies
                    raise ViolationError("reencrypt rewrites every object", said)
        self.restart_with_keys(new, IDENTITY)
        self.keys.append(new)
        self.values[KEY] = new

    def back_up(self, _choice: int) -> None:
        self.save(with_snapshot=not self.is_on_etcd)

    def restore(self, choice: int, *flags: str, remedy: str = "--keep-credentials") -> None:
        self.stop_all()
        prefers = (remedy, "--etcd-objects replace")
        self.restore_archive(self.choose_backup(choice), *flags, prefers=prefers)

    def restore_on_empty_machine(self, choice: int, objects: str = "replace") -> None:
        self.stop_all()
        self.run("lose_disk m1")
        flags = ["${etcd_flags[@]}"] if self.is_on_etcd else []
        backup = self.choose_backup(choice)
        prefers = (f"--etcd-objects {objects}", "--force")
        self.restore_archive(backup, *flags, prefers=prefers, has_disk=False)

    def restore_snapshot(self, choice: int) -> None:
        saved = [each for each in self.backups if each.has_snapshot]
        backup = saved[choice % len(saved)]
        self.stop_all()
        command = f"wherry restore {backup.path}.snap --etcd-objects replace"
        plan = model.parse_plan(self.run(f"on m1 {command} --dry-run"))
        self.require_known_present(plan)
        self.complete("m1", command)
        if any(line.startswith("unreadable: ") for line in plan):
            self.counts["remedies"] += 1
            names = dict.fromkeys([self.values[KEY], *self.keys])
            for machine in self.masters:
                self.run(f"set_keys {machine} {' '.join(names)}")
        removed = frozenset(self.removed)
        self.start_lone_master(
            model.StepBack(plan=plan, saved=backup.values, removed=removed, keeps_credentials=True),
            has_same_keys=True,
        )

    def recover(self, _choice: int) -> None:
        """Lose the quorum, and go on from m1. It is idle, so it has every write."""
        others = self.masters[1:]
        self.masters = ["m1"]
        self.run(f"stop {' '.join(others)}; stop m1")
        self.complete("m1", f"wherry restore {DATA}/store")
        self.run("start m1")
        for machine in others:
            self.run(f"lose_disk {machine}")

    def join_master(self, _choice: int) -> None:
        machine = next(each for each in ("m2", "m3") if each not in self.masters)
        self.join(machine)
        self.masters.append(machine)

    def remove_master(self, choice: int) -> None:
        self.remove(self.masters.pop(1 + choice % (len(self.masters) - 1)))

    def move_to_etcd(self, _choice: int) -> None:
        self.run("in_etcd del '' --from-key" if self._has_etcd else "start_etcd")
        self._has_etcd = self.is_on_etcd = True
        command = "wherry datastore move ${etcd_flags[@]}"
        if self.run_killable("m1", command).code:  # the masters may be completing the first move
            self.run(f"within eval 'is_on_etcd || on m1 {command}'")
        self.skip_old_lease()

    def leave_etcd(self, _choice: int) -> None:
        self.stop_all()
        step = self._step
        self._step = self._step._replace(kill_at=0)
        backup = self.save(with_snapshot=False)
        self._step = step
        self.restore_archive(backup, "--datastore-endpoint ''", prefers=())

    def visit_previous_release(self, choice: int) -> None:
        """Go back, take one step with the older program, and upgrade again."""
        plan = model.parse_plan(self.run("plan_rollback m1"))
        for machine in self.masters:
            self.run(f'use_release {machine} "$(previous_release)"; restart {machine}')
        self.await_status()
        unchanged = model.StepBack(plan=plan, saved=dict(self.values), keeps_credentials=True)
        self.check_values(unchanged)
        names = [name for name in _STEPS_OF_PREVIOUS if STEPS[name].is_possible(self)]
        STEPS[names[choice % len(names)]].perform(self, choice)
        for machine in self.masters:
            self.run(f"use_release {machine}; restart {machine}")


@dataclass(frozen=True)
class Recipe:
    """`effects` is about how many its command has, and 0 if it is never killed."""

    perform: Callable[[Owner, int], None]
    is_possible: Callable[[Owner], object] = lambda _owner: True
    changes_masters: bool = True
    effects: int = 0


def _has_backup(owner: Owner) -> bool:
    return bool(owner.backups)


STEPS: Final = {
    "write": Recipe(
        Owner.write, lambda o: o.facts(Kind.SECRET, without=ABSENT), changes_masters=False
    ),
    "add-user": Recipe(Owner.add_user, changes_masters=False, effects=8),
    "remove-user": Recipe(Owner.remove_user, lambda o: o.users, changes_masters=False, effects=4),
    "fence": Recipe(Owner.fence, changes_masters=False),
    "back-up": Recipe(Owner.back_up, changes_masters=False, effects=4),
    "rotate-token": Recipe(lambda o, n: o.rotate("token", Kind.JOIN_TOKEN, n), effects=10),
    "rotate-service-account": Recipe(
        lambda o, n: o.rotate("service-account", Kind.USER_TOKEN, n), effects=14
    ),
    "rotate-ca": Recipe(lambda o, n: o.rotate("ca", Kind.CERTIFICATE, n), effects=18),
    "change-key": Recipe(Owner.change_key, effects=6),
    "restore": Recipe(Owner.restore, _has_backup, effects=60),
    "restore-by-force": Recipe(
        lambda o, n: o.restore(n, remedy="--force"), _has_backup, effects=60
    ),
    "restore-keeping-credentials": Recipe(
        lambda o, n: o.restore(n, "--keep-credentials"), _has_backup, effects=20
    ),
    "restore-on-empty-machine": Recipe(Owner.restore_on_empty_machine, _has_backup, effects=60),
    "take-over-etcd": Recipe(
        lambda o, n: o.restore_on_empty_machine(n, "keep"),
        lambda o: o.backups and o.is_on_etcd,
        effects=60,
    ),
    "restore-snapshot": Recipe(
        Owner.restore_snapshot, lambda o: any(each.has_snapshot for each in o.backups), effects=5
    ),
    "recover": Recipe(Owner.recover, lambda o: len(o.masters) > 1 and not o.is_on_etcd, effects=8),
    "join-master": Recipe(Owner.join_master, lambda o: len(o.masters) < 3, effects=50),
    "remove-master": Recipe(Owner.remove_master, lambda o: len(o.masters) > 1),
    "move-to-etcd": Recipe(Owner.move_to_etcd, lambda o: not o.is_on_etcd, effects=8),
    "leave-etcd": Recipe(Owner.leave_etcd, lambda o: o.is_on_etcd, effects=60),
    "previous-release": Recipe(Owner.visit_previous_release),
}
_STEPS_OF_PREVIOUS: Final = ("write", "remove-user", "back-up", "rotate-token")
