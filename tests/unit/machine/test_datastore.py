"""The flags of an etcd, and the rows of `wherry status` about it."""

from pathlib import Path

import pytest

from wherry.api.errors import ConfigError
from wherry.machine.process_plan import plan_processes
from wherry.machine.settings.flags import build_settings, parse_up_arguments
from wherry.machine.settings.machine_config import machine_of
from wherry.machine.status.etcd import EtcdMemberStatus, EtcdStatus, etcd_rows
from wherry.machine.status.rows import Severity

FILES = "--datastore-cafile=/ca --datastore-certfile=/c --datastore-keyfile=/k"


def planned(flags: str):
    machine = machine_of(build_settings(parse_up_arguments(flags.split())), Path("/d"), "10.0.0.1")
    return {each.name: each.arguments for each in plan_processes(machine)}


def test_a_master_on_etcd_runs_no_store():
    found = planned(f"--datastore-endpoint=https://a,https://[::1]:1/ {FILES}")
    assert "store" not in found
    assert {"--store=etcd://a:2379,[::1]:1", "--etcd-cafile=/ca"} <= set(found["apiserver"])


@pytest.mark.parametrize(
    ("flags", "said"),
    [
        ("--datastore-endpoint=postgres://me:secret@db/k3s", "no SQL datastore"),
        ("--datastore-endpoint=10.0.0.9:2379", "expected https://"),
        ("--datastore-endpoint=https://a:port", "expected https://"),
        ("--datastore-endpoint=https://root:secret@a", "expected https://"),
        ("--datastore-endpoint=https://a", "needs --datastore-cafile"),
        ("--datastore-endpoint=http://10.0.0.9:2379", "every node could read"),
        (FILES, "expected https://"),
        (f"--datastore-endpoint=https://a {FILES} --role=node", "a flag of masters"),
    ],
)
def test_invalid_datastore_flags_are_rejected_without_leaking_secrets(flags, said):
    with pytest.raises(ConfigError, match=said) as refused:
        planned(flags)
    assert "secret" not in str(refused.value)


UP = EtcdMemberStatus("a:1", "e1", members=2)
DOWN = EtcdMemberStatus("b:1", failure="refused")


@pytest.mark.parametrize(
    ("etcd", "level", "said"),
    [
        (EtcdStatus([UP, UP]), Severity.OK, "e1, e1"),
        (EtcdStatus([UP]), Severity.WARNING, "add the others"),
        (EtcdStatus([UP, DOWN]), Severity.WARNING, "b:1 does not answer"),
        (EtcdStatus([EtcdMemberStatus("a:1"), DOWN]), Severity.CRITICAL, "no quorum"),
        (
            EtcdStatus([EtcdMemberStatus("a:1", members=1, alarms=["NOSPACE"])]),
            Severity.CRITICAL,
            "NOSPACE",
        ),
        (EtcdStatus([UP, UP], ["a:1"]), Severity.WARNING, "a node's certificate"),
    ],
)
def test_etcd_health_determines_the_worst_status_row(etcd, level, said):
    worst = max(etcd_rows(etcd), key=lambda row: row.level)
    assert (worst.level, said in worst.text) == (level, True)
