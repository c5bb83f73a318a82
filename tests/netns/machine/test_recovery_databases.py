"""The first screen of docs/backup.md, and nothing else, with real databases under writes."""

from collections.abc import Iterator

import pytest

from lablib.images.applications import APPLICATIONS
from lablib.images.recipes import PATH, Recipe
from support.systems.drill import (
    BACKUP,
    RESTORE,
    SETUP,
    SPARE,
    Owner,
    recovery_file_for,
    two_machines,
    typed,
)
from support.systems.system import Site, site
from vmlib import cluster

pytestmark = [pytest.mark.release, pytest.mark.needs("debootstrap", "docker-registry", "skopeo")]
BACKUPS = 10
SQLITE = Recipe("library/sqlite", ("sqlite3",), "sqlite3", lambda _tree: None, {"Env": [PATH]})
APPLICATION = """
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: postgres}
spec:
  selector: {matchLabels: {app: postgres}}
  template:
    metadata: {labels: {app: postgres}}
    spec:
      securityContext: {runAsUser: 999, runAsGroup: 999}
      containers:
        - name: postgres
          image: postgres:15
          env: [{name: PGDATA, value: /data/pg}]
          command: [bash, -ec]
          args:
            - '[ -e /data/pg ] || initdb --auth=trust --waldir=/wal/pg;
              exec postgres -c checkpoint_timeout=30s -c max_wal_size=32MB -c min_wal_size=32MB'
          volumeMounts: [{name: data, mountPath: /data}, {name: wal, mountPath: /wal}]
        - name: writer
          image: postgres:15
          command: [bash, -c]
          args:
            - trap exit INT TERM; while sleep 0.2; do psql -h 127.0.0.1 -q 2> /dev/null
              -c 'create table if not exists rows (id uuid primary key, text text)'
              -c "insert into rows values (gen_random_uuid(), repeat('x', 900))"; done
  volumeClaimTemplates:
    - {metadata: {name: data}, spec: &size {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}
    - {metadata: {name: wal}, spec: *size}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: notes}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: notes}
spec:
  selector: {matchLabels: {app: notes}}
  template:
    metadata: {labels: {app: notes}}
    spec:
      terminationGracePeriodSeconds: 2  # the writer is killed, and leaves its log behind
      containers:
        - name: writer
          image: sqlite
          command: [bash, -c]
          args:
            - (echo 'pragma journal_mode=wal; pragma busy_timeout=9000; create table if not exists rows (id, text);';
              while sleep 0.1; do echo 'insert into rows values (hex(randomblob(16)), randomblob(900));'; done)
              | sqlite3 /data/notes
          volumeMounts: [{name: data, mountPath: /data}]
      volumes: [{name: data, persistentVolumeClaim: {claimName: notes}}]
"""  # noqa: E501
ASK = {
    "data-postgres-0": ("exec", "postgres-0", "-cwriter", "--", "psql", "-h127.0.0.1", "-qAtc"),
    "notes": ("exec", "deployment/notes", "--", "sqlite3", "-cmd", ".timeout 9000", "/data/notes"),
}


@pytest.fixture
def here() -> Iterator[Site]:
    with site() as made:
        made.serve_backups()
        for recipe in (APPLICATIONS["postgres"], SQLITE):
            cluster.add_image(made.layout, recipe)
        yield made


def test_each_of_ten_backups_opens_with_every_row_that_was_committed_before_it(here: Site) -> None:
    owner = Owner(here)

    def rows(claim: str) -> set[str]:
        return set(owner.wait(*ASK[claim], "select id from rows").split())

    master, node = two_machines(here, owner)
    owner.kubectl("apply", "-f-", stdin=APPLICATION)
    typed(master, SETUP)
    assert all(map(rows, ASK))
    committed = []
    for _ in range(BACKUPS):
        committed.append({claim: rows(claim) for claim in ASK})
        assert "warning" not in typed(master, BACKUP)
    assert all(committed[0][claim] < committed[-1][claim] for claim in ASK)

    recovery = master.run("cat", "/root/recovery.yaml")
    master.destroy()
    node.destroy()
    spare = here.boot(SPARE)
    recovery_file_for(spare, recovery)
    typed(spare, RESTORE)
    owner.use(spare)
    assert all(committed[-1][claim] <= rows(claim) for claim in ASK)

    for claim in ASK:
        lines = spare.run("wherry", "volume", "backups", claim).splitlines()
        snapshots = [
            line.split()[0]
            for line in lines
            if line.split()[-2:] == ["crash-consistent", "complete"]
        ]
        assert len(snapshots) == BACKUPS
        for number, snapshot in enumerate(snapshots):
            spare.run("wherry", "volume", "restore", claim, "--snapshot", snapshot)
            found = rows(claim)
            print(
                f"{claim} {snapshot}: {len(committed[number][claim])} rows before it, {len(found)} "
                "now"
            )
            assert committed[number][claim] <= found
            assert number >= BACKUPS - 2 or not committed[-1][claim] <= found, "it is the older one"
    assert owner.wait(*ASK["notes"], "pragma integrity_check") == "ok\n"
