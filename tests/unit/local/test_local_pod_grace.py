"""A machine of `wherry local` that stops waits as long as its running pods ask for."""

import asyncio
from pathlib import Path

import orjson
import pytest

from support.agent.node_storage import FakeMounter
from wherry.agent.pod.checkpoint import DiskCheckpoint
from wherry.agent.spec.views import decode_pod
from wherry.local.node_image.pod_grace import longest_grace_s, read_grace_periods

DB = "0::/kubepods/besteffort/poddb-1/3f2a"
WEB = "0::/kubepods.slice/kubepods-burstable.slice/kubepods-burstable-podweb_1.slice/cri.scope"


@pytest.mark.parametrize(
    ("cgroups", "seconds"),
    [
        ([DB, WEB], 120),
        ([WEB, "0::/init.scope"], 5),
        (["0::/kubepods/podunknown/3f2a"], 30),
        (["0::/init.scope"], 0),
    ],
)
def test_wait_is_the_longest_period_of_a_pod_with_a_process(
    tmp_path: Path, cgroups: list[str], seconds: int
) -> None:
    checkpoint = DiskCheckpoint(tmp_path, FakeMounter())
    for uid, grace_s in (("db-1", 120), ("web-1", 5)):
        spec = {"containers": [], "terminationGracePeriodSeconds": grace_s}
        pod = decode_pod(orjson.dumps({"metadata": {"name": uid, "uid": uid}, "spec": spec}))
        asyncio.run(checkpoint.save_pod(pod))
    for pid, cgroup in enumerate(cgroups):
        (tmp_path / str(pid)).mkdir()
        (tmp_path / str(pid) / "cgroup").write_text(cgroup + "\n")
    periods = read_grace_periods(tmp_path / "checkpoints/pods")
    assert longest_grace_s(periods, tmp_path) == seconds
