"""The bad paths of CSI, with the example's driver behind an interceptor that fails chosen calls."""

import re
import runpy
import shutil
from contextlib import contextmanager

import grpc
import orjson
import pytest
import yaml

from support.agent.containerd_world import FOREVER
from support.agent.storage_world import EXAMPLE, claimed, restart, run, spec, with_masters
from support.controllers.storage_story import CLAIM, VOLUME, claim_spec
from support.objects.agent import phase
from support.waiting import eventually
from wherry.api.kinds import CSI_DRIVER, CSI_NODE, NODE, POD, STORAGE_CLASS, VOLUME_ATTACHMENT

DRIVER, CLASS = yaml.safe_load_all(EXAMPLE.with_suffix(".yaml").read_text())
Code = grpc.StatusCode
UPDATE_PERIOD = "nodeAllocatableUpdatePeriodSeconds"
PENDING = {"allocatedResourceStatuses": {"storage": "NodeResizePending"}}


class Faults(grpc.ServerInterceptor):
    """Fails any call of the driver.

    Attributes:
        failing: A code for each method that fails for good.
        first: The code with which every method fails at its first call. With DEADLINE_EXCEEDED the
            call has its effect, and only the answer is lost.
        seen: The methods that have been called.
        calls: The node's calls about volumes.
        limit: The `max_volumes_per_node` that the driver reports.
    """

    def __init__(self):
        self.failing = {}
        self.first = None
        self.seen = set()
        self.calls = []
        self.limit = 0

    def intercept_service(self, continuation, details):
        handler = continuation(details)
        method = details.method.rpartition("/")[2]

        def call(request, context):
            if method.startswith("Node") and method.endswith("Volume"):
                self.calls.append(method[4:-6])
            code = self.failing.get(method) or (None if method in self.seen else self.first)
            self.seen.add(method)
            if code and code != Code.DEADLINE_EXCEEDED:
                context.abort(code, "planted")
            reply = handler.unary_unary(request, context)
            if code:
                context.abort(code, "planted")
            if method == "NodeGetInfo":
                reply.max_volumes_per_node = self.limit
            return reply

        return handler._replace(unary_unary=call)


@pytest.fixture
def faults():
    return Faults()


@pytest.fixture
def with_driver(play, containerd, faults):
    """Play a story in which the claim `v` of the driver exists; the story deletes its pods."""
    example = runpy.run_path(str(EXAMPLE))
    socket = containerd.directory / "agent/plugins_registry/csi.sock"

    def tell(story, *, described=True, **claim):
        async def whole(world, m):
            if described:
                await m.world.api.create(CSI_DRIVER, orjson.dumps(DRIVER))
            await m.world.api.create(STORAGE_CLASS, orjson.dumps(CLASS))
            await m.until(CSI_NODE, lambda found: found and found[0]["spec"].get("drivers"))
            await m.create(CLAIM, "v", spec=claim_spec(storageClassName="csi-hostpath", **claim))
            await story(world, m)
            await m.none(POD)
            await m.until(NODE, lambda nodes: not nodes[0]["status"].get("volumesInUse"))
            await m.delete(CLAIM, "v")
            await m.none(VOLUME)

        with_masters(play, whole, {example["NAME"]: str(socket)})

    socket.parent.mkdir(exist_ok=True)
    server = example["serve"](
        example["HostPath"](containerd.directory / "csi", "n1"), socket, faults
    )
    yield tell
    server.stop(None).wait()


async def start(m, name="a"):
    await m.create(POD, name, spec=spec(FOREVER, {"v": claimed("v")}))


async def running(m):
    await m.until(POD, lambda pods: pods and phase(pods[0]) == "Running")


def test_a_pod_ends_while_unstage_fails_and_the_node_finishes_later(with_driver, faults):
    async def story(world, m):
        faults.failing["NodeUnstageVolume"] = Code.INTERNAL
        for name in "ab":
            await start(m, name)
            await running(m)
            await m.delete(POD, name)
            await m.none(POD)
        assert faults.calls.count("Stage") == 2
        [node] = await m.until(NODE)
        assert node["status"]["volumesInUse"], "a staged volume must stay attached"
        faults.failing.clear()
        await restart(world, m.node_api)
        await m.none(VOLUME_ATTACHMENT)
        assert faults.calls[-1] == "Unstage"

    with_driver(story)


@pytest.mark.parametrize(
    ("code", "undone"), [(Code.INVALID_ARGUMENT, False), (Code.DEADLINE_EXCEEDED, True)]
)
def test_failed_stage_is_unstaged_only_if_its_outcome_is_uncertain(
    with_driver, faults, code, undone
):
    async def story(world, m):
        faults.failing["NodeStageVolume"] = code
        await start(m)
        await m.event("planted")
        await m.delete(POD, "a")
        await m.none(VOLUME_ATTACHMENT)
        assert ("Unstage" in faults.calls) == undone

    with_driver(story)


def test_waiting_pod_picks_up_a_csi_driver_object_created_late(with_driver, faults):
    async def story(world, m):
        faults.failing["ControllerPublishVolume"] = Code.UNIMPLEMENTED
        await start(m)
        await m.event("volume is not attached")
        # The example's driver needs an attachment.
        faults.failing["NodeStageVolume"] = Code.INTERNAL
        late = DRIVER | {"spec": DRIVER["spec"] | {"attachRequired": False}}
        await m.world.api.create(CSI_DRIVER, orjson.dumps(late))
        await eventually(lambda: "Stage" in faults.calls)
        await m.none(VOLUME_ATTACHMENT)
        await m.delete(POD, "a")

    with_driver(story, described=False)


@pytest.mark.release
@pytest.mark.parametrize("code", [Code.INTERNAL, Code.DEADLINE_EXCEEDED])
def test_csi_volume_lifecycle_completes_although_every_call_fails_once(with_driver, faults, code):
    async def story(world, m):
        await start(m)
        await running(m)
        await m.patch(CLAIM, "v", spec=claim_spec("2Gi"))
        await m.until(CLAIM, lambda found: found[0]["status"]["capacity"] == {"storage": "2Gi"})
        for _ in range(2):
            assert (await world.ask("/metrics"))[0] == 200
        await m.delete(POD, "a")

    faults.first = code
    with_driver(story)
    example = EXAMPLE.read_text()
    assert set(re.findall(r"def ([A-Z]\w+)\(", example)) - faults.seen == {"Probe"}


def test_a_failing_unpublish_keeps_an_exclusive_claim_from_the_next_pod(with_driver, faults):
    async def story(world, m):
        await start(m)
        await running(m)
        faults.failing["NodeUnpublishVolume"] = Code.INTERNAL
        await m.world.api.delete(POD, "a", "default", grace_s=0)
        await eventually(lambda: "Unpublish" in faults.calls)
        await start(m)
        await m.event("already in use by another pod")
        assert faults.calls.count("Publish") == 1
        faults.failing.clear()
        await running(m)
        m.node_api.lacking.clear()  # a node may not read the claim of a pod that is gone
        await m.delete(POD, "a")

    with_driver(story, accessModes=["ReadWriteOncePod"])


def limit_of(nodes):
    return nodes[0]["spec"]["drivers"][0].get("allocatable", {}).get("count")


async def update_limits(m):
    await m.patch(CSI_DRIVER, DRIVER["metadata"]["name"], spec={UPDATE_PERIOD: 10})


def test_a_pod_fails_on_a_node_that_can_take_no_more_volumes(with_driver, faults):
    async def story(world, m):
        faults.failing["ControllerPublishVolume"] = Code.RESOURCE_EXHAUSTED
        faults.limit = 3
        await start(m)
        await m.event("volume is not attached")
        assert phase((await m.until(POD))[0]) == "Pending", "its successor would come here again"
        await update_limits(m)
        [pod] = await m.until(POD, lambda pods: phase(pods[0]) == "Failed")
        assert pod["status"]["reason"] == "VolumeAttachmentLimitExceeded"
        await m.until(CSI_NODE, lambda nodes: limit_of(nodes) == 3)
        await m.delete(POD, "a")

    with_driver(story)


@pytest.mark.release
def test_the_limit_of_volumes_is_read_again_periodically(with_driver, faults):
    async def story(world, m):
        await update_limits(m)
        for faults.limit in (5, 8):
            await m.until(CSI_NODE, lambda nodes: limit_of(nodes) == faults.limit)

    with_driver(story)


def test_a_shared_volume_grows_on_a_node_whose_agent_was_dead_meanwhile(with_driver, faults):
    async def story(world, m):
        await start(m)
        await running(m)
        await world.kill()
        await m.patch(CLAIM, "v", spec=claim_spec("2Gi", **shared))
        await m.until(CLAIM, lambda found: resize_state(found)[0] == "NodeResizePending")
        done = {
            "capacity": {"storage": "2Gi"},
            "allocatedResourceStatuses": None,
            "conditions": None,
        }
        await set_status(m, done)  # as another node does
        await world.start()
        await eventually(lambda: "Expand" in faults.calls)
        await m.delete(POD, "a")

    shared = {"accessModes": ["ReadWriteMany"]}
    with_driver(story, **shared)


async def set_status(m, status):
    patch = orjson.dumps({"status": status})
    await m.world.api.patch(CLAIM, "v", patch, "default", subresource="status")


def resize_state(claims):
    status = claims[0]["status"]
    conditions = {each["type"] for each in status.get("conditions", ())}
    return status.get("allocatedResourceStatuses", {}).get(
        "storage"
    ), "NodeResizeError" in conditions


def test_pvc_status_reports_node_expansion_failures(with_driver, faults):
    async def story(world, m):
        await start(m)
        await running(m)
        for size, code, state in (
            ("2Gi", Code.INTERNAL, ("NodeResizeInProgress", True)),
            ("2Gi", Code.OUT_OF_RANGE, ("NodeResizeInfeasible", True)),
            ("3Gi", None, (None, False)),
        ):
            faults.failing["NodeExpandVolume"] = code
            await m.patch(CLAIM, "v", spec=claim_spec(size))
            await m.until(
                VOLUME, lambda found, s=size: found[0]["spec"]["capacity"]["storage"] == s
            )
            await m.until(
                CLAIM,
                lambda found, s=size: (
                    found[0]["status"].get("allocatedResources") == {"storage": s}
                ),
            )
            await restart(world, m.node_api)  # a new agent looks at once
            [claim] = await m.until(CLAIM, lambda found, state=state: resize_state(found) == state)
        assert claim["status"]["capacity"] == {"storage": "3Gi"}
        await m.delete(POD, "a")

    with_driver(story)


@contextmanager
def loop_device(file):
    device = run("losetup", "--find", "--show", file)
    try:
        yield device
    finally:
        run("losetup", "--detach", device)


async def start_on_local(m, local):
    terms = [{"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "Exists"}]}]
    volume = {
        "local": local,
        "nodeAffinity": {"required": {"nodeSelectorTerms": terms}},
        "capacity": {"storage": "320Mi"},
        "accessModes": ["ReadWriteOnce"],
        "storageClassName": "disks",
    }
    await m.create(VOLUME, "disk", spec=volume)
    await m.create(CLAIM, "v", spec=claim_spec("320Mi", storageClassName="disks"))
    await start(m)
    await running(m)


def test_local_directory_pvc_expands_to_the_capacity_set_on_its_pv(play, tmp_path):
    async def story(world, m):
        await start_on_local(m, {"path": str(tmp_path)})
        await m.patch(VOLUME, "disk", spec={"capacity": {"storage": "640Mi"}})
        await set_status(m, PENDING)
        await restart(world, m.node_api)
        await m.until(CLAIM, lambda found: found[0]["status"]["capacity"] == {"storage": "640Mi"})
        await m.delete(POD, "a")
        await m.none(POD)
        assert not world.agent.storage._expansion._mounted

    with_masters(play, story)


@pytest.mark.needs("mkfs.xfs")
def test_local_device_file_system_expands_after_the_device_grows(play, tmp_path):
    async def story(world, m):
        await start_on_local(m, {"path": device, "fsType": "xfs"})
        [mounted] = (world.host.directory / "agent/pods").glob("*/volumes/*local-volume/disk")

        await m.patch(VOLUME, "disk", spec={"capacity": {"storage": "640Mi"}})
        await set_status(m, PENDING)
        await restart(world, m.node_api)
        await m.event("grow the device first")
        run("truncate", "--size=640M", tmp_path / "disk")
        run("losetup", "--set-capacity", device)
        await restart(world, m.node_api)
        await m.until(CLAIM, lambda found: found[0]["status"]["capacity"] == {"storage": "640Mi"})
        assert shutil.disk_usage(mounted).total > 500 << 20
        await m.delete(POD, "a")

    run("truncate", "--size=320M", tmp_path / "disk")
    with loop_device(tmp_path / "disk") as device:
        with_masters(play, story)
