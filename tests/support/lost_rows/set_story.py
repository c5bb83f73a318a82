"""A story of a database with two PVCs, which are moved, saved, restored and deleted together.

The database writes each row to both. The promises:

1. Its pod never starts on PVCs with different rows.
2. After each step, both have exactly the rows that the last command has promised: those of the
   backup after a restore, and all rows after any other step, including a restore of the store.
3. No row is erased, except those of the directories that the story erases.
"""

import json
import re
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from support.clusters.gitops import application
from support.clusters.kept import claim
from support.clusters.kit import named
from support.lost_rows.played_backups import PlayedBackups
from support.lost_rows.site import Start, rows_in
from support.lost_rows.teller import Teller
from wherry.api import kinds as k
from wherry.api.volumes import backup
from wherry.api.volumes.claim_hold import HOLD

CLAIM = k.PERSISTENT_VOLUME_CLAIM
CLAIMS = ("data", "wal")


@dataclass
class Database:
    """The rows that some PVCs must have. A PVC that gets their files gets the same object."""

    rows: list[str]


@dataclass(frozen=True)
class Backup:
    snapshots: dict[str, str]
    rows: list[str]


class SetStory(Teller):
    def __post_init__(self) -> None:
        super().__post_init__()
        self._backups = PlayedBackups(self.cluster, self.rest)
        self._saved: list[Backup] = []
        self._database = Database([])
        self._at_snapshot = self._database
        self._written = 0

    # -- the plot --------------------------------------------------------------------------------

    def begin(self) -> None:
        self.wait_for_nodes()
        self._do(self.create)
        self.back_up()

    def go_on(self, steps: int) -> None:
        weights = {
            self.move: 3,
            self.back_up: 1,
            self.restore: 4,
            self.delete_and_restore: 1,
            self.delete_and_take_kept_files: 1.5,
            self.erase_old_directories: 1,
        }
        for _ in range(steps):
            self._do(self._rng.choices(list(weights), list(weights.values()))[0])

    def store_was_saved(self) -> None:
        self.log.append("the store is saved")
        self._at_snapshot = self._database

    def store_was_restored(self) -> None:
        self.log.append("the store is restored")
        self.rest.close()
        self._database = self._at_snapshot
        self._do(self.restart_pod)

    def end(self) -> None:
        self._do(self.restart_pod)

    def _after_step(self) -> None:
        self._settle()
        found = {name: rows_in(path) for name, path in self._directories().items()}
        expected = self._database.rows
        assert found == dict.fromkeys(CLAIMS, expected), f"expected {expected} on both: {found}"
        self._written += 1
        self._database.rows = [*expected, f"row-{self._written}"]
        for path in self._directories().values():
            (path / "rows").write_text(" ".join(self._database.rows))
        self.log.append(f"  the database has {' '.join(self._database.rows)}")

    # -- steps -----------------------------------------------------------------------------------

    def create(self) -> None:
        self.rest.send("POST", k.NAMESPACE, "", named("Namespace", self.name))
        for name in CLAIMS:
            self.rest.send("POST", CLAIM, "", claim(name))
        self._deploy()

    def _deploy(self) -> None:
        body = application("db", *CLAIMS)
        body["spec"]["template"]["spec"]["nodeSelector"] = self.site.selector
        self.rest.send("POST", k.DEPLOYMENT, "", body)

    def restart_pod(self) -> None:
        self.site.refusals.clear()
        for pod in self.rest.items(k.POD):
            self.rest.send("DELETE", k.POD, pod["metadata"]["name"])

    def move(self) -> None:
        self._succeed("move", *CLAIMS, "--yes", f"--to={self._other_node()}")

    def back_up(self) -> None:
        self.log.append("back up")
        self._saved.append(Backup(self._backups.save(self._directories()), self._database.rows))

    def restore(self) -> None:
        before = self.site.rows_on_disk()
        node = [f"--node={self._other_node()}"] if self._rng.random() < 0.4 else []
        if self._rng.random() < 0.3:
            self.log.append("the first attempt at the next restore dies")
            self._backups.dies_after_s = self._rng.random()
        self._database.rows = self._restore_a_backup(*node)
        self._check_nothing_erased(before)

    def delete_and_restore(self) -> None:
        self._delete()
        self._deploy()
        self._database = Database(self._restore_a_backup(f"--node={self.name}"))

    def _restore_a_backup(self, *flags: str) -> list[str]:
        """Name one PVC of a backup; return the rows that both must get."""
        saved = self._rng.choice(self._saved)
        name = self._rng.choice(CLAIMS)
        self._succeed("restore", name, f"--snapshot={saved.snapshots[name][:8]}", *flags)
        return saved.rows

    def delete_and_take_kept_files(self) -> None:
        self._delete()
        deleted = [each for each in self._kept() if each["state"] == "deleted"]
        last = {each["claim"]: each["id"] for each in deleted}
        self._deploy()
        self._succeed("restore", *CLAIMS, "--kept", *(f"--id={last[name]}" for name in CLAIMS))

    def _delete(self) -> None:
        self.log.append("delete the database")
        volumes = [self.rest.get(CLAIM, name)["spec"]["volumeName"] for name in CLAIMS]
        self.rest.send("DELETE", k.DEPLOYMENT, "db")
        for name in CLAIMS:
            self.rest.send("DELETE", CLAIM, name)
        self._wait(lambda: not any(self.rest.get(k.PERSISTENT_VOLUME, each) for each in volumes))

    def restore_by_the_advice_for_two_claims(self) -> None:
        """The database is deleted and applied again, and the night saves its empty successor."""
        rows = self._saved[-1].rows
        self._delete()
        self._database = Database([])
        self._do(self.create)
        self.back_up()
        code, text = self._run(["volume", "restore", "data"])
        assert code == 2
        self._succeed(*re.search(r"wherry volume (restore .*?)\. For the later", text)[1].split())
        self._database.rows = rows

    def restore_by_the_advice_for_a_part(self) -> None:
        """The last backup has only one PVC of the set, as those of earlier releases have."""
        for name, other in (CLAIMS, CLAIMS[::-1]):
            notes = {backup.STOP: "true", backup.SET: other}
            self.rest.send("PATCH", CLAIM, name, {"metadata": {"annotations": notes}})
        before = self._directories()
        self._backups.save({"data": before["data"]})
        code, text = self._run(["volume", "restore", "data"])
        assert (code, self._directories()) == (2, before)
        self._succeed(*re.search(r"wherry volume (restore .* --only)", text)[1].split())
        assert [self._directories()[name] == before[name] for name in CLAIMS] == [False, True]

    def erase_old_directories(self) -> None:
        if ids := [each["id"] for each in self._kept() if each["state"] == "old directory"]:
            self._succeed("erase", "--yes", *ids)

    # -- observations ----------------------------------------------------------------------------

    def _succeed(self, *words: str) -> str:
        code, text = self._run_through_deaths(["volume", *words])
        assert code == 0, "the command has failed"
        return text

    def _kept(self) -> list[dict[str, Any]]:
        """The command also asks the nodes of other stories, which may be restarting."""
        if self._killer:
            self._killer.join()
        _, text = self._run(["volume", "list", "--kept", "--output=json"])
        return json.JSONDecoder().raw_decode(text)[0]

    def _volumes(self) -> dict[str, Any]:
        names = {name: self.rest.get(CLAIM, name)["spec"].get("volumeName") for name in CLAIMS}
        return {name: self.rest.get(k.PERSISTENT_VOLUME, v) for name, v in names.items() if v}

    def _directories(self) -> dict[str, Path]:
        return {name: Path(v["spec"]["local"]["path"]) for name, v in self._volumes().items()}

    def _other_node(self) -> str:
        return self.site.other_node(self._volumes()["data"])

    def _meanwhile(self) -> bool:
        self._backups.reconcile()
        return False

    def _find_obstacle(self) -> str:
        claims = [self.rest.get(CLAIM, name) for name in CLAIMS]
        if not all(claims) or any(HOLD in c["metadata"].get("annotations", {}) for c in claims):
            return "a missing or held PVC"
        pods = self.rest.items(k.POD)
        if [(p["status"]["phase"], "deletionTimestamp" in p["metadata"]) for p in pods] != [
            ("Running", False)
        ]:
            return f"the pod's start: {self.site.refusals}"
        mounted = [self.site.mounted.get(each["metadata"]["uid"]) for each in claims]
        has_started = not any(self.site.refusals.get(c["metadata"]["uid"], "?") for c in claims)
        if not has_started or mounted != list(self._directories().values()):
            return f"the mounts: {self.site.refusals}"
        return ""

    def _check_starts(self) -> None:
        """An agent that has just started may see the newest row on only one of the two."""
        newest = {f"row-{self._written}"}
        previous: Start | None = None
        while self.site.starts:
            start = self.site.starts.pop(0)
            if previous and (previous.claim, start.claim) == CLAIMS:
                assert previous.rows - newest == start.rows - newest, "a pod has half a set"
            previous = start
