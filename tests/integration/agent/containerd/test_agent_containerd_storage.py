"""Claims from end to end: controllers, scheduler, the agent, containerd and the kernel's mounts."""

import asyncio
import os
import runpy
import subprocess
from pathlib import Path
from typing import Any

import grpc
import orjson
import pytest
import yaml

from support.agent.containerd_host import ContainerdHost
from support.agent.containerd_world import FOREVER, MortalApi, Play, World
from support.agent.storage_world import EXAMPLE, claimed, restart, run, spec, succeeds, with_masters
from support.controllers.storage_story import CLAIM, VOLUME, Masters, claim_spec
from support.objects.agent import phase
from support.waiting import eventually
from wherry.agent.storage import directory_tree
from wherry.agent.storage.drivers.base import unmount_and_remove
from wherry.agent.storage.mounts import LinuxMounter
from wherry.agent.storage.node_storage import StorageFlags
from wherry.agent.storage.projection import MountError
from wherry.api.kinds import (
    CONFIG_MAP,
    CSI_DRIVER,
    CSI_NODE,
    NODE,
    POD,
    SECRET,
    STORAGE_CLASS,
    VOLUME_ATTACHMENT,
)

OWNED = {"runAsUser": 1000, "fsGroup": 2000}


def test_directory_removal_never_crosses_a_mount_point(containerd: ContainerdHost) -> None:
    mounter = LinuxMounter()
    base = containerd.directory
    host = base / "host"
    volume = base / "volume"
    for directory in (host, volume / "a b/mounted"):
        directory.mkdir(parents=True)
    (host / "file").write_text("kept")
    mounter.bind(host, volume / "a b/mounted")
    assert directory_tree.measure_tree(volume)[1] == 1
    for path in (volume, volume / "a b/mounted"):
        with pytest.raises(OSError, match=r"not empty|busy"):
            directory_tree.remove_tree(path)
    unmount_and_remove(volume, mounter)
    assert not volume.exists()
    assert (host / "file").read_text() == "kept"


def test_fs_group_on_a_read_only_file_system_is_skipped(containerd: ContainerdHost) -> None:
    mounter = LinuxMounter()
    path = containerd.directory / "read-only"
    mounter.mount_tmpfs(path)
    try:
        (path / "file").touch()
        run("mount", "-o", "remount,ro", path)
        directory_tree.apply_fs_group(path, 2000, "Always")
        assert (path / "file").stat().st_gid == 0
    finally:
        mounter.unmount(path)


def test_a_tmpfs_stays_out_of_swap_where_the_kernel_can(containerd: ContainerdHost) -> None:
    mounter = LinuxMounter()
    path = containerd.directory / "memory"
    path.mkdir()
    can = not subprocess.run(
        ["mount", "-t", "tmpfs", "-onoswap", "t", path], check=False
    ).returncode
    mounter.unmount(path)
    mounter.mount_tmpfs(path)
    options = run("findmnt", "--noheadings", "-o", "OPTIONS", path)
    mounter.unmount(path)
    assert ("noswap" in options) == can


def test_nested_and_unused_volumes_work_under_a_strict_umask(play: Play) -> None:
    async def scenario(world: World) -> None:
        await world.kill()
        os.umask(0o077)
        await world.start()
        await world.put(CONFIG_MAP, "m", data={"conf": "c"})
        await world.put(SECRET, "s", data={"key": "cw=="})
        mounts = [
            {"name": "secret", "mountPath": "app/tls"},
            {"name": "map", "mountPath": "/app"},
            {"name": "secret", "mountPath": "/app/one", "subPath": "key"},
        ]
        name = await world.run(
            "cat /app/conf /app/tls/key /app/one",
            container={"volumeMounts": mounts},
            volumes=[
                {"name": "map", "configMap": {"name": "m"}},
                {"name": "secret", "secret": {"secretName": "s"}},
                {"name": "unused", "secret": {"secretName": "missing"}},
            ],
            securityContext={"runAsUser": 1000},
            restartPolicy="Never",
        )
        await world.until(name, lambda pod: phase(pod) in ("Succeeded", "Failed"))
        assert (await world.log(name)).strip() == "css"

    before = os.umask(0o022)
    try:
        play(scenario)
    finally:
        os.umask(before)


def test_restarted_agent_exposes_running_pods_volumes_at_kubelet_paths(play: Play) -> None:
    async def story(world: World, m: Masters) -> None:
        await m.create(CLAIM, "data", spec=claim_spec())
        script = f"echo a > /v/file; echo b > /scratch/file; {FOREVER}"
        await m.create(
            POD, "db", spec=spec(script, {"v": claimed("data"), "scratch": {"emptyDir": {}}})
        )
        [volume] = await m.until(VOLUME)
        [pod] = await m.until(POD, lambda pods: pods and phase(pods[0]) == "Running")
        kubelet = world.host.directory / "kubelet"
        shown = kubelet / "pods" / pod["metadata"]["uid"] / "volumes"

        def backup() -> list[str]:
            names = (volume["metadata"]["name"], "scratch")
            return [file.read_text() for name in names for file in shown.glob(f"*/{name}/file")]

        for _ in range(2):
            await world.kill()
            await world.start(storage=StorageFlags(kubelet_dir=kubelet))
            await eventually(lambda: backup() == ["a\n", "b\n"])
        await m.delete(POD, "db")
        await m.none(POD)
        assert list((kubelet / "pods").iterdir()) == []
        assert Path(volume["spec"]["local"]["path"], "file").read_text() == "a\n"
        await m.delete(CLAIM, "data")
        await m.none(VOLUME)

    with_masters(play, story)


@pytest.mark.skipif(Path("/sbin/mount.nfs").exists(), reason="this machine has an NFS client")
def test_nfs_is_refused_without_a_client(tmp_path: Path) -> None:
    with pytest.raises(MountError, match="install nfs-common"):
        asyncio.run(LinuxMounter().mount("nfs.invalid:/", tmp_path, "nfs", ()))


def test_local_path_data_outlives_a_reboot_without_masters(play: Play) -> None:
    async def story(world: World, m: Masters) -> None:
        await m.create(CLAIM, "data", spec=claim_spec())
        mounts = {"volumeMounts": [{"name": "v", "mountPath": "/v", "subPath": "db"}]}
        script = f"echo run >> /v/runs; {FOREVER}"
        await m.create(
            POD, "db", spec=spec(script, {"v": claimed("data")}, mounts, securityContext=OWNED)
        )
        [volume] = await m.until(VOLUME)
        runs = Path(volume["spec"]["local"]["path"], "db/runs")
        await eventually(lambda: runs.exists() and runs.read_text() == "run\n")
        assert runs.stat().st_gid == 2000

        await world.kill()
        world.host.reboot()
        world.host.start()
        dead = MortalApi(world.clock)
        dead.dead = True
        await restart(world, dead)
        await eventually(lambda: runs.read_text() == "run\nrun\n")

        await restart(world, m.node_api)
        await m.delete(POD, "db")
        await m.none(POD)
        assert runs.exists()
        await m.delete(CLAIM, "data")
        await m.none(VOLUME)
        [kept] = runs.parents[2].glob(".kept/*/files/db/runs")
        assert (kept.read_text(), runs.parents[1].exists()) == ("run\nrun\n", False)

    with_masters(play, story)


def test_static_pvs_on_a_host_path_and_a_device_are_mounted(play: Play, tmp_path: Path) -> None:
    async def story(world: World, m: Masters) -> None:
        terms = [{"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "Exists"}]}]
        local = {
            "local": {"path": device},
            "nodeAffinity": {"required": {"nodeSelectorTerms": terms}},
        }
        sources = {"host": {"hostPath": {"path": str(world.shared)}}, "disk": local, "raw": local}
        for name, source in sources.items():
            both = {
                "storageClassName": name,
                "volumeMode": "Block" if name == "raw" else "Filesystem",
            }
            size = {"capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOnce"]}
            await m.create(VOLUME, name, spec=both | size | source)
            await m.create(CLAIM, name, spec=claim_spec(**both))
        first = {
            "disk": claimed("disk"),
            "e": {"emptyDir": {}},
            "m": {"emptyDir": {"medium": "Memory"}},
        }
        await succeeds(m, "a", spec("stat -c %a:%g /e /m > /disk/f", first, securityContext=OWNED))
        script = "cat /disk/f > /host/f; dd if=/dev/raw of=/host/magic bs=1 skip=1080 count=2"
        raw = {"volumeDevices": [{"name": "raw", "devicePath": "/dev/raw"}]}
        second = spec(script, {name: claimed(name) for name in ("host", "disk")}, raw)
        second["volumes"].append({"name": "raw", **claimed("raw")})
        await succeeds(m, "b", second)
        assert (world.shared / "f").read_text() == "2777:2000\n3777:2000\n"
        assert (world.shared / "magic").read_bytes() == b"\x53\xef", "that of ext4"

    run("truncate", "--size=8M", tmp_path / "disk")
    device = run("losetup", "--find", "--show", tmp_path / "disk")
    try:
        with_masters(play, story)
    finally:
        run("losetup", "--detach", device)


class Recorder(grpc.ServerInterceptor):
    """Keeps the first request of each method about a volume, and the methods that failed."""

    def __init__(self) -> None:
        self.first: dict[str, Any] = {}
        self.failed: list[str] = []

    def intercept_service(self, continuation: Any, details: Any) -> Any:
        handler = continuation(details)
        method = details.method.rpartition("/")[2]

        def call(request: Any, context: Any) -> Any:
            if method.endswith("Volume"):
                self.first.setdefault(method.removesuffix("Volume"), request)
            self.failed.append(method)
            reply = handler.unary_unary(request, context)
            self.failed.pop()
            return reply

        return handler._replace(unary_unary=call)


def test_csi_volumes_are_unmounted_for_a_reboot_and_return_if_it_is_cancelled(
    play: Play, containerd: ContainerdHost
) -> None:
    example = runpy.run_path(str(EXAMPLE))
    calls = Recorder()
    root = containerd.directory / "agent"
    data = containerd.directory / "csi-reboot"
    socket = root / "plugins_registry/csi.sock"

    def csi_mounts() -> list[Path]:
        return [
            p
            for p in LinuxMounter().mount_points_under(root)
            if "kubernetes.io" in str(p) or "subpaths" in str(p)
        ]

    async def story(world: World, m: Masters) -> None:
        driver, chosen = yaml.safe_load_all(EXAMPLE.with_suffix(".yaml").read_text())
        await m.world.api.create(CSI_DRIVER, orjson.dumps(driver))
        await m.world.api.create(STORAGE_CLASS, orjson.dumps(chosen))
        await m.until(CSI_NODE, lambda found: found and found[0]["spec"].get("drivers"))
        await m.create(CLAIM, "v", spec=claim_spec(storageClassName="csi-hostpath"))
        mounts = [
            {"name": "v", "mountPath": "/v", "subPath": "s"},
            {"name": "e", "mountPath": "/e"},
        ]
        script = f"echo run >> /e/runs; cat /e/runs > /v/$HOSTNAME; {FOREVER}"
        for name in "ab":
            volumes = {"v": claimed("v"), "e": {"emptyDir": {}}}
            await m.create(POD, name, spec=spec(script, volumes, {"volumeMounts": mounts}))

        def have_run(times: int) -> bool:
            return [path.read_text() for path in data.glob("*/files/s/*")] == ["run\n" * times] * 2

        await eventually(lambda: have_run(1))
        assert csi_mounts()
        workers = world.agent.agent.workers()
        for worker in workers:
            worker.suspend(1)
        await eventually(lambda: all(worker.suspended.is_set() for worker in workers))
        assert csi_mounts() == []
        assert "NodeUnstage" in calls.first

        for worker in workers:
            worker.suspend(None)
        await eventually(lambda: have_run(2))
        for kind, name in ((POD, "a"), (POD, "b"), (CLAIM, "v")):
            await m.delete(kind, name)
        await m.none(VOLUME)

    socket.parent.mkdir(exist_ok=True)
    server = example["serve"](example["HostPath"](data, "n1"), socket, calls)
    try:
        with_masters(play, story, {example["NAME"]: str(socket)})
    finally:
        server.stop(None).wait()
    assert calls.failed == [], "the driver refuses calls that are out of order"


def test_csi_volume_lifecycle_works_end_to_end(play: Play, containerd: ContainerdHost) -> None:
    example = runpy.run_path(str(EXAMPLE))
    calls = Recorder()
    name = example["NAME"]
    data = containerd.directory / "csi"
    socket = containerd.directory / "agent/plugins_registry/csi.sock"

    async def story(world: World, m: Masters) -> None:
        driver, chosen = yaml.safe_load_all(EXAMPLE.with_suffix(".yaml").read_text())
        driver["spec"]["tokenRequests"] = [{"audience": "vault"}]
        chosen["parameters"] = {
            f"csi.storage.k8s.io/{use}-secret-{part}": value
            for use in ("provisioner", "node-stage")
            for part, value in (("name", "key"), ("namespace", "${pvc.namespace}"))
        }
        await m.create(SECRET, "key", stringData={"password": "p"})
        await m.world.api.create(CSI_DRIVER, orjson.dumps(driver))
        await m.world.api.create(STORAGE_CLASS, orjson.dumps(chosen))
        await m.until(CSI_NODE, lambda found: found and found[0]["spec"].get("drivers"))

        template = {"volumeClaimTemplate": {"spec": claim_spec(storageClassName="csi-hostpath")}}
        volumes = {"v": {"ephemeral": template}, "inline": {"csi": {"driver": name}}}
        script = f"touch /inline/f /v/f; {FOREVER}"
        await m.create(POD, "a", spec=spec(script, volumes, securityContext=OWNED))
        await m.until(POD, lambda _: len(list(data.glob("*/files/f"))) == 2)
        [node] = await m.until(NODE)
        [handle] = (path.name for path in data.glob("pvc-*"))
        assert node["status"]["volumesInUse"] == [f"kubernetes.io/csi/{name}^{handle}"]
        usage, _ = await world.agent.storage.volumes.usage(*world.agent.agent.pods())
        assert usage.claim == "a-v"
        assert usage.capacity_bytes == directory_tree.file_system_usage(data).capacity_bytes

        await m.patch(CLAIM, "a-v", spec=claim_spec("2Gi"))
        await m.event("Require file system resize")
        await restart(world, m.node_api)
        reads = {"persistentVolumeClaim": {"claimName": "a-v", "readOnly": True}}
        await succeeds(m, "b", spec("cat /v/f; ! touch /v/g", {"v": reads}))
        [claim] = await m.until(CLAIM, lambda found: not found[0]["status"].get("conditions"))
        assert claim["status"]["capacity"] == {"storage": "2Gi"}

        await m.delete(POD, "a")
        await m.delete(CLAIM, "a-v")
        await m.none(VOLUME_ATTACHMENT)
        await m.none(VOLUME)
        assert list(data.iterdir()) == []
        socket.unlink()
        await m.until(CSI_NODE, lambda found: not found[0]["spec"].get("drivers"))

    socket.parent.mkdir(exist_ok=True)
    server = example["serve"](example["HostPath"](data, "n1"), socket, calls)
    try:
        with_masters(play, story, {name: str(socket)})
    finally:
        server.stop(None).wait()
    assert calls.failed == [], "the driver refuses calls that are out of order"
    assert calls.first["NodeExpand"].capacity_range.required_bytes == 2 << 30
    for method in ("Create", "NodeStage", "Delete"):
        assert calls.first[method].secrets == {"password": "p"}
    tokens = calls.first["NodePublish"].volume_context["csi.storage.k8s.io/serviceAccount.tokens"]
    assert orjson.loads(tokens)["vault"].keys() == {"token", "expirationTimestamp"}
