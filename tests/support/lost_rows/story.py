"""The steps of one story, and the three promises that are checked after each.

1. No pod starts without rows that its PVC had, unless the story has consented.
2. No message says "restored" while rows are missing, or "gone" while a copy exists.
3. The printed commands bring back every row from before the mistake that is still on a disk. What
   was written since is set aside, and listed.

A database's first row is its identity. Like Patroni, its pod notes that in a ConfigMap, and does
not work with files of another identity.
"""

import re
import shlex
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import yaml

from support.clusters.kit import WIDGETS, named
from support.lost_rows.operators import Owning, Unowning, is_terminating
from support.lost_rows.site import rows_in
from support.lost_rows.teller import Teller
from support.waiting import until
from wherry.api import kinds as k
from wherry.api.kinds import Kind
from wherry.api.volumes.backup import ALLOW_EMPTY

DAY_S = 86_400
CLAIM = k.PERSISTENT_VOLUME_CLAIM
_MAX_COMMANDS = 7
_ADVICE = re.compile(r"[:.] (wherry (?:undo|volume restore) .*?)(?:\. [A-Z].*)?$", re.MULTILINE)


@dataclass
class Mistake:
    """The object that was deleted, and the rows that the database had until then."""

    what: str
    rows: set[str]


class Story(Teller):
    def __post_init__(self) -> None:
        super().__post_init__()
        self._kind = Kind(f"{self.name}.example.com", "v1", "Widget", "widgets")
        self._operator = (Owning, Unowning)[self.seed % 2](
            self.rest, self._kind, self.site.selector
        )
        self._had: dict[str, set[str]] = {}
        self._saved: dict[str, set[str]] = {}
        self._mistake: Mistake | None = None
        self._claim_at_snapshot: Any = None
        self._written = 0
        self._is_mounted = True

    # -- the plot --------------------------------------------------------------------------------

    def begin(self) -> None:
        self.wait_for_nodes()
        self._do(self.apply)

    def go_on(self, steps: int) -> None:
        for _ in range(steps):
            weights = {
                self.delete: 2 if self._mistake else 7,
                self.undo: 5 if self._mistake else 0,
                self.apply: 4 if self._mistake else 0.5,
                self.scale: 1,
                self.move: 4,
                self.boot_without_disk: 1,
                self.fill_disk: 1,
                self.move_clock: 1.5,
            }
            self._do(self._rng.choices(list(weights), list(weights.values()))[0])

    def store_was_saved(self) -> None:
        self.log.append("the store is saved")
        self._saved = {uid: set(rows) for uid, rows in self._had.items()}
        self._claim_at_snapshot = self.rest.get(CLAIM, self._operator.claim)

    def store_was_restored(self) -> None:
        self.log.append("the store is restored")
        self.rest.close()
        # Rows that a consent has set aside since are not expected back.
        # Those written since the snapshot are, because a restore of the store takes no files back.
        on_disk = self.site.rows_on_disk().keys()
        self._had = {
            uid: self._had.get(uid, rows) & (rows | on_disk) for uid, rows in self._saved.items()
        }
        self._mistake = None
        self._do(self.restart_pod)
        if self._rng.random() < 0.3:
            self._do(self.let_a_day_pass)

    def end(self) -> None:
        if self._mistake:
            self._do(self.undo)
        self._do(lambda: self.scale(1))

    def _after_step(self) -> None:
        self._settle()
        self._answer_waiting_pod()
        self._write_row()

    # -- steps -----------------------------------------------------------------------------------

    def apply(self) -> None:
        self.log.append("apply")
        definition = yaml.safe_load(WIDGETS.replace("example.com", self._kind.group))
        self.rest.send("POST", k.CUSTOM_RESOURCE_DEFINITION, "", definition)
        self.rest.send("POST", k.NAMESPACE, "", named("Namespace", self.name))
        widget = named("Widget", "pg", self._kind.api_version, spec={"instances": 1})
        until(
            lambda: (
                self.rest.get(self._kind, "pg") or self.rest.send("POST", self._kind, "", widget)
            ),
            "the definition",
        )

    def scale(self, instances: int | None = None) -> None:
        if widget := self.rest.get(self._kind, "pg"):
            instances = instances or 1 - widget["spec"]["instances"]
            self.log.append(f"scale to {instances}")
            self.rest.send("PATCH", self._kind, "pg", {"spec": {"instances": instances}})

    def move(self) -> None:
        claim = self.rest.get(CLAIM, self._operator.claim)
        if not (volume := self._volume()) or is_terminating(claim):
            return
        rows = self._live_rows()
        to = f"--to={self.site.other_node(volume)}"
        code, _ = self._run_through_deaths(["volume", "move", self._operator.claim, to, "--yes"])
        assert code == 0 or not rows, "the move has failed"
        assert self._live_rows() >= rows, "the move has lost rows"

    def restart_pod(self) -> None:
        self.site.refusals.clear()
        self.rest.send("DELETE", k.POD, self._operator.pod)

    def delete(self) -> None:
        operator = self._operator
        widget = (self._kind, "pg")
        kind, name = self._rng.choice(
            [
                *[(k.NAMESPACE, self.name), widget] * 3,
                *[(CLAIM, operator.claim), (k.PERSISTENT_VOLUME, "")] * 2,
                (k.CUSTOM_RESOURCE_DEFINITION, self._kind.qualified),
                (k.STATEFUL_SET, "pg"),
                (k.SECRET, operator.secret),
                (k.POD, operator.pod),
            ]
        )
        rows = self._live_rows()
        if kind == k.PERSISTENT_VOLUME:  # it hangs in Terminating, and the web's advice is this
            if volume := self._volume():
                self.log.append("delete the volume, and remove its finalizers")
                self.rest.send("DELETE", kind, volume["metadata"]["name"])
                patch = {"metadata": {"finalizers": None}}
                self.rest.send("PATCH", kind, volume["metadata"]["name"], patch)
            kind = k.NAMESPACE
            name = self.name
        if self.rest.send("DELETE", kind, name):
            self.log.append(f"delete {kind.qualified}/{name}")
            if kind == CLAIM:
                self.restart_pod()
            if kind not in (k.POD, k.SECRET, k.STATEFUL_SET):
                self._mistake = Mistake(f"{kind.qualified}/{name}", rows)

    def delete_database(self) -> None:
        self.log.append("delete the database")
        self._mistake = Mistake(f"{self._kind.qualified}/pg", self._live_rows())
        self.rest.send("DELETE", self._kind, "pg")

    def boot_without_disk(self) -> None:
        is_known = self._rng.random() < 0.5
        self.log.append(f"boot without the disk, {'a known' if is_known else 'no'} mount point")
        self.site.reboot(with_disk=False, is_known=is_known)
        self._settle()
        if is_known and self._mistake:
            self._check_words(self._mistake, *self._run(self._undo_words(self._mistake)))
            self._settle()
        self.log.append("boot with the disk")
        self.site.reboot(with_disk=True)

    def fill_disk(self) -> None:
        for_long = self._rng.random() < 0.3
        before = self.site.rows_on_disk()
        self.log.append(f"fill the disk for {'long' if for_long else 'a moment'}")
        self.site.fill_disk(for_long=for_long)
        self._check_nothing_erased(before if not for_long else self._rows_of_present_claim(before))

    def move_clock(self) -> None:
        if self._rng.random() < 0.3:
            self.let_a_day_pass()
            return
        before = self.site.rows_on_disk()
        days = self._rng.choice((-2, 2, 400))
        self.log.append(f"step the clock by {days} days")
        self.site.move_clock(date_s=days * DAY_S)
        self._check_nothing_erased(before)

    def let_a_day_pass(self) -> None:
        self.log.append("a day passes")
        before = self._rows_of_present_claim(self.site.rows_on_disk())
        self.site.move_clock(passed_s=DAY_S + 3600)
        self._check_nothing_erased(before)

    def undo(self) -> None:
        """Undo the last mistake, and follow the printed commands while rows are missing."""
        mistake = self._mistake
        self._mistake = None
        assert mistake
        before = self.site.rows_on_disk()
        waiting = [self._undo_words(mistake)]
        replaced = self._live_rows() - mistake.rows
        for _ in range(_MAX_COMMANDS):
            words = waiting.pop(0)
            if {"--allow=replace-data", "--replace"} & set(words):
                self._had = {uid: rows - replaced for uid, rows in self._had.items()}
            code, text = self._run(words)
            self._settle()
            self._check_words(mistake, code, text)
            advice = [shlex.split(each)[1:] for each in _ADVICE.findall(text)]
            if "run this command again when it answers" in text:
                advice.append(words)
            advice.reverse()  # a plan names the latest deletion last
            waiting = sorted(advice, key=lambda w: "--allow" not in " ".join(w)) + waiting
            if "Then repeat this undo" in text and self._missing(mistake):  # before giving data up
                waiting = [next(each for each in advice if each[0] == "volume"), words]
            is_done = code == 0 and words[0] == "undo" and not self._missing(mistake)
            if not waiting or is_done:
                break
        assert not self._missing(mistake), "the printed commands leave rows missing"
        self._check_nothing_erased(before)
        self._check_listed(replaced - self._live_rows())
        if (rows := self._live_list()) and mistake.rows >= {rows[0]} and replaced:
            assert self._identity() in (None, rows[0]), "the files are under another identity"

    def _answer_waiting_pod(self) -> None:
        """Do what the Event of a pod says whose files are missing."""
        claim = self.rest.get(CLAIM, self._operator.claim)
        uid = claim["metadata"]["uid"] if claim else ""
        if not (self.rest.get(k.POD, self._operator.pod) and self.site.refusals.get(uid)):
            return
        self.log.append(f"the pod waits: {(message := self.site.refusals[uid])}")
        wanted = self._had.get(uid, set()) & self.site.rows_on_disk().keys()
        if wanted and "first ask 'wherry why'" in message:
            until(lambda: "cannot be mounted" in self._why_the_pod_waits(), "the Event")
            if command := self._restore_that_why_prints():
                self._run(command)
        for command in re.findall(r"wherry (volume restore .*?)\. ", message) if wanted else ():
            if not wanted <= self._live_rows():
                self._run(shlex.split(command))
        if not wanted <= self._live_rows():  # an agent knows only its own disk
            self._run(until(self._restore_that_why_prints, "another node's copy", timeout_s=30))
        assert wanted <= self._live_rows(), "the printed commands leave rows missing"
        self._had[uid] = wanted
        for consent in (None if wanted else "true", None):
            patch = {"metadata": {"annotations": {ALLOW_EMPTY: consent}}}
            self.rest.send("PATCH", CLAIM, self._operator.claim, patch)
            self.restart_pod()
            self._settle()

    def _why_the_pod_waits(self) -> str:
        return " ".join(self._run(["why", f"pod/{self._operator.pod}"])[1].split())

    def _restore_that_why_prints(self) -> list[str]:
        said = self._why_the_pod_waits()
        found = re.search(r"keeps: wherry (volume restore .*? --id \w+( --[-a-z]+)*)", said)
        return found[1].split() if found else []

    def expect_the_undone_rows(self) -> None:
        """The PVC of the snapshot must get the rows that its successor has now."""
        uid = self._claim_at_snapshot["metadata"]["uid"]
        self._saved[uid] = self._had[uid] = self._live_rows()

    def _write_row(self) -> None:
        claim = self.rest.get(CLAIM, self._operator.claim)
        volume = self._volume()
        if not (volume and self.rest.get(k.POD, self._operator.pod)):
            return
        rows = self._live_list()
        self._written = self._written + 1
        rows.append(f"row-{self._written}")
        if self._identity() is None:
            note = named("ConfigMap", "identity", data={"first": rows[0]})
            self.rest.send("POST", k.CONFIG_MAP, "", note, by="Patroni", account="default")
        if self._identity() == rows[0]:
            Path(volume["spec"]["local"]["path"], "rows").write_text(" ".join(rows))
            self._had[claim["metadata"]["uid"]] = set(rows)
            self.log.append(f"  the database has {' '.join(rows)}")

    # -- the promises ----------------------------------------------------------------------------

    def _check_starts(self) -> None:
        while self.site.starts:
            start = self.site.starts.pop(0)
            missing = self._had.get(start.claim_uid, set()) - start.rows
            assert not missing, f"a pod has started without {sorted(missing)}"

    def _check_words(self, mistake: Mistake, code: int, text: str) -> None:
        if missing := self._missing(mistake):
            assert "is gone" not in text.replace("when it is gone", ""), f"{missing} is not gone"
            is_success = code == 0 and re.search(r"^[1-9]\d* object\(s\) restored", text, re.M)
            assert not is_success, f'it says "restored" without {sorted(missing)}'

    def _check_listed(self, rows: set[str]) -> None:
        if not rows:
            return
        listed = self._run(["volume", "list", "--kept"])[1]
        for row, directories in self.site.rows_on_disk().items():
            names = (
                each.parent.name if each.name == "files" else each.name for each in directories
            )
            is_listed = any(name.partition(".")[0] in listed for name in names)
            assert row not in rows or is_listed, f"{row} in {directories} is not listed"

    # -- observations ----------------------------------------------------------------------------

    def _volume(self) -> Any:
        claim = self.rest.get(CLAIM, self._operator.claim)
        name = claim and claim["spec"].get("volumeName")
        return self.rest.get(k.PERSISTENT_VOLUME, name) if name else None

    def _live_list(self) -> list[str]:
        volume = self._volume()
        return rows_in(Path(volume["spec"]["local"]["path"])) if volume else []

    def _live_rows(self) -> set[str]:
        return set(self._live_list())

    def _missing(self, mistake: Mistake) -> set[str]:
        return (mistake.rows & self.site.rows_on_disk().keys()) - self._live_rows()

    def _rows_of_present_claim(self, on_disk) -> set[str]:
        claim = self.rest.get(CLAIM, self._operator.claim)
        return self._had.get(claim["metadata"]["uid"], set()) & set(on_disk) if claim else set()

    def _identity(self) -> str | None:
        note = self.rest.get(k.CONFIG_MAP, "identity")
        return note and note["data"]["first"]

    def _meanwhile(self) -> bool:
        return self._operator.reconcile()

    def _find_obstacle(self) -> str:
        """Return what is still on its way: a deletion, or the start or the end of the pod."""
        get = self.rest.get
        operator = self._operator
        widget = get(self._kind, "pg")
        claim = get(CLAIM, operator.claim)
        pod = get(k.POD, operator.pod)
        homes = get(k.NAMESPACE, self.name), get(k.CUSTOM_RESOURCE_DEFINITION, self._kind.qualified)
        for each in filter(is_terminating, (*homes, widget, claim, pod)):
            return f"the deletion of {each['kind']}"
        if widget is None and claim and claim["metadata"].get("ownerReferences"):
            return "the garbage collector"
        for volume in self.rest.items(k.PERSISTENT_VOLUME):
            ref = volume["spec"].get("claimRef", {})
            spec = volume["spec"]
            is_loose = ref.get("uid") != (claim and claim["metadata"]["uid"])
            goes = spec["persistentVolumeReclaimPolicy"] == "Delete"
            if ref.get("namespace") == self.name and is_loose and goes:
                return "a released volume"
        if not (widget and widget["spec"]["instances"]):
            return "the pod's end" if pod and widget else ""
        refusal = self.site.refusals.get(claim["metadata"]["uid"]) if claim else None
        if not pod or refusal is None or not (refusal or pod["status"]["phase"] == "Running"):
            return "the pod's start"
        if "Its volume follows" in refusal or "no master reports" in refusal:
            return refusal
        path = (self._volume() or {"spec": {}})["spec"].get("local", {}).get("path")
        is_mounted = str(self.site.mounted.get(claim["metadata"]["uid"])) == path
        return "" if refusal or is_mounted or not path else "the mount of the new directory"

    def _undo_words(self, mistake: Mistake) -> list[str]:
        return ["undo", mistake.what]
