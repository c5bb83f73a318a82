"""Real databases under constant writes, whose accounts always have the same sum.

Each is the Deployment `app` on the PVC `data`. A transfer moves money between two random accounts,
and counts itself, in one transaction. A copy that is not of one moment fails the database's own
check, or has another sum.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final

from support.clusters.backups import Backups
from support.clusters.lab import call
from support.waiting import until

BALANCE: Final = 100
_ROW_BYTES: Final = 2000

_SQLITE: Final = """
import os, random, signal, sqlite3, sys, time
signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
rows = int(os.environ["ROWS"])
db = sqlite3.connect("/data/bank.db", timeout=60)
db.execute("pragma journal_mode=wal")
if not db.execute("select count(*) from sqlite_master").fetchone()[0]:
    db.executescript(f'''begin;
        create table account(id integer primary key, balance integer, note blob);
        create index by_balance on account(balance);
        with recursive n(i) as (select 1 union all select i + 1 from n where i < {rows})
            insert into account select i, 100, randomblob(1900) from n;
        create table transfers(n integer); insert into transfers values (0); commit;''')
while True:
    with db:
        for step in (7, -7):
            db.execute("update account set balance = balance + ? where id = ?",
                       (step, random.randint(1, rows)))
        db.execute("update transfers set n = n + 1")
    time.sleep(0.005)
"""
_ASK_SQLITE: Final = """
import sqlite3, sys
db = sqlite3.connect("file:/data/bank.db?mode=rw", uri=True, timeout=60)
for query in sys.argv[1].split(";"):
    for row in db.execute(query):
        print(*row)
"""
_POSTGRES: Final = """
if [ ! -e /data/pg ]; then
  initdb --auth=trust --waldir=/wal/pg --no-sync
  postgres --single -j postgres <<END
create table account (id int primary key, balance int, note text);
alter table account alter note set storage plain;
insert into account select i, 100, repeat(md5(i::text), 60) from generate_series(1, $ROWS) i;
create index on account (balance);
create table transfers as select 0 as n;
END
fi
cat > /tmp/transfer <<END
\\\\set a random(1, $ROWS)
\\\\set b random(1, $ROWS)
begin;
update account set balance = balance + 7 where id = :a;
update account set balance = balance - 7 where id = :b;
update transfers set n = n + 1;
commit;
END
(while sleep 0.2; do pgbench -h 127.0.0.1 -n -f /tmp/transfer -R 200 -T 9999 || true; done) &> /dev/null &
exec postgres -c checkpoint_timeout=30s -c max_wal_size=32MB -c min_wal_size=32MB
"""  # noqa: E501
_MARIADB: Final = """
if [ ! -d /var/lib/mysql/mysql ]; then
  chown mysql:mysql /var/lib/mysql
  mariadb-install-db --rpm --skip-test-db --skip-name-resolve --cross-bootstrap
  mariadbd --bootstrap <<END
create database bank;
create table bank.account (id int primary key, balance int, note blob, key (balance));
use bank;
insert into account select seq, 100, repeat(md5(seq), 56) from seq_1_to_$ROWS;
create table transfers as select 0 as n;
END
fi
transfers() {
  while true; do
    echo "begin; update account set balance = balance + 7 where id = $((SRANDOM % ROWS + 1));
      update account set balance = balance - 7 where id = $((SRANDOM % ROWS + 1));
      update transfers set n = n + 1; commit; do sleep(0.005);" || return 0
  done
}
(while sleep 0.2; do transfers | mariadb bank || true; done) &> /dev/null &
exec mariadbd --innodb-buffer-pool-size=16M --innodb-log-file-size=16M
"""


@dataclass(frozen=True)
class Bank:
    """One kind of database.

    Attributes:
        mounts: The mount path of each PVC.
        ask: Returns the command that prints the result of a query.
        audit: The database's own check of its files, and the sum of the balances.
        intact: The words that `audit` prints before the sum.
    """

    image: str
    command: list[str]
    mounts: dict[str, str]
    ask: Callable[[str], list[str]]
    audit: str
    intact: list[str]
    user: int = 0

    def deploy(self, volume: Backups, megabytes: int) -> int:
        """Start the database with so much data, and return the sum of its balances."""
        rows = megabytes * 10**6 // _ROW_BYTES
        container = {
            "image": self.image,
            "command": self.command,
            "env": [{"name": "ROWS", "value": str(rows)}, {"name": "PGDATA", "value": "/data/pg"}],
            "securityContext": {"runAsUser": self.user},
        }
        volume.apply(*application(container, self.mounts))
        return rows * BALANCE

    def transfers(self, volume: Backups) -> int:
        """Wait until the database answers, and return its number of transfers."""
        command = self.ask("select n from transfers")

        def answer() -> str:
            pod = volume.pod()["metadata"]["name"]
            return volume.kubectl.printed("exec", pod, "--", *command).strip()

        return int(until(answer, "the database's answer", timeout_s=600))

    def audited(self, volume: Backups) -> list[str]:
        """Return the words that the audit prints, its errors included."""
        pod = volume.pod()["metadata"]["name"]
        done = call(volume.kubectl.command("exec", pod, "--", *self.ask(self.audit)))
        return (done.stdout + done.stderr).split()


def application(container: dict[str, Any], mounts: dict[str, str]) -> list[dict[str, Any]]:
    """Return the Deployment `app` with one container, and a PVC without annotations per mount."""
    size = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "2Gi"}}}
    mounted = [{"name": name, "mountPath": path} for name, path in mounts.items()]
    spec = {
        "terminationGracePeriodSeconds": 1,
        "containers": [{"name": "app", "volumeMounts": mounted, **container}],
        "volumes": [{"name": n, "persistentVolumeClaim": {"claimName": n}} for n in mounts],
    }
    labels = {"app": "app"}
    template = {"metadata": {"labels": labels}, "spec": spec}
    deployment = {
        "apiVersion": "apps/v1",
        "kind": "Deployment",
        "metadata": {"name": "app"},
        "spec": {"selector": {"matchLabels": labels}, "template": template},
    }
    claims = (
        {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": n}, "spec": size}
        for n in mounts
    )
    return [*claims, deployment]


BANKS: Final = {
    "sqlite": Bank(
        image="python:3.11",
        command=["python3", "-c", _SQLITE],
        mounts={"data": "/data"},
        ask=lambda query: ["python3", "-c", _ASK_SQLITE, query],
        audit="pragma integrity_check(1); select sum(balance) from account not indexed",
        intact=["ok"],
    ),
    "postgres": Bank(
        image="postgres:15",
        command=["bash", "-ec", _POSTGRES],
        mounts={"data": "/data", "wal": "/wal"},
        ask=lambda query: ["psql", "-h127.0.0.1", "-qAtc", query],
        audit="set client_min_messages = warning; create extension if not exists amcheck; "
        "select * from verify_heapam('account'); "
        "select bt_index_check('account_pkey', true); "
        "select count(*) - count(distinct id) from account; select sum(balance) from account",
        intact=["0"],
        user=999,
    ),
    "mariadb": Bank(
        image="mariadb:10",
        command=["bash", "-ec", _MARIADB],
        mounts={"data": "/var/lib/mysql"},
        ask=lambda query: ["mariadb", "-N", "bank", "-e", query],
        audit="check table account; select sum(balance) from account force index (primary)",
        intact=["bank.account", "check", "status", "OK"],
    ),
}
