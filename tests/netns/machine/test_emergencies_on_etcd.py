"""The rows "On etcd" of docs/emergencies.md, on the machines of a generated life."""

import pytest

from support.lives.owner import Owner, Step
from support.lives.shell import open_shell

pytestmark = [pytest.mark.release, pytest.mark.needs("etcd", "etcdctl", "kubectl", "curl")]


@pytest.fixture
def owner(tmp_path):
    with open_shell(tmp_path) as shell:
        made = Owner(shell)
        made.found_cluster()
        made.perform(Step("join-master"), tries_join=False)
        yield made


def await_critical(owner, machine, text):
    owner.run(f"""within eval 'on {machine} wherry status | grep "^CRITICAL .*{text}"'""")


def test_status_names_a_master_that_runs_another_cluster(owner):
    owner.run("stop m2; cp -a $dir/m2 $dir/before-move; start m2")
    owner.perform(Step("move-to-etcd"), tries_join=False)

    owner.run("stop m2; lose_disk m2; cp -aT $dir/before-move $dir/m2; launch m2")
    await_critical(owner, "m2", "m1 runs another cluster, on etcd")
    assert "majority-is-lost" not in owner.shell.run("on m2 wherry status").output

    owner.run("stop m2; on m2 wherry restore /var/lib/wherry/store; start m2")
    await_critical(owner, "m1", "m2 .* runs another cluster: it serves from a store of its own")

    flags = "printf '%s\\n' --role=master --address=192.168.56.12 > $dir/m2/flags"
    owner.run(f"stop m2; lose_disk m2; {flags}; start m2")
    await_critical(owner, "m1", "m2 .* runs another cluster: its certificate is from another")

    owner.run("stop m2")
    owner.join("m2", again=True)
    owner.perform(Step("write"))
