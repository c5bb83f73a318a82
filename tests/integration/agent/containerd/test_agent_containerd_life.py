"""Pods on a real containerd from their beginning to their end: restarts, probes, hooks, grace."""

import os

from support.agent.containerd_host import BUSYBOX
from support.agent.containerd_world import FOREVER, Json, Play, World, container, waiting
from support.objects.agent import phase, ready
from support.programs import containerd_version
from support.waiting import eventually
from wherry.api.kinds import NODE, POD

LATE_S = 600
"""A grace period that no test waits for: whoever needs all of it fails."""


def test_pod_runs_writes_logs_and_is_deleted(play: Play) -> None:
    async def scenario(world: World) -> None:
        name = await world.run(f"echo hello; echo there; {FOREVER}")
        pod = await world.until(name, ready)
        status = pod["status"]
        assert phase(pod) == "Running"
        assert status["podIP"].startswith("10.88.0.")
        assert status["hostIP"] == "10.88.0.1"
        assert status["qosClass"] == "BestEffort"
        assert container(pod)["containerID"].startswith("containerd://")
        assert container(pod)["imageID"].startswith("sha256:")
        await world.says(name, lambda log: log == "hello\nthere\n")
        assert await world.log(name, "tailLines=1") == "there\n"
        assert await world.log(name, "limitBytes=3") == "hel"
        assert (await world.log(name, "timestamps=true")).startswith("20")
        uid = pod["metadata"]["uid"]
        await world.api.delete(POD, name, "default", grace_s=5)
        await world.gone(name)
        told = {"Pulled", "Created", "Started", "Killing"}
        await eventually(lambda: told <= set(world.reasons(name)))
        directory = world.host.directory
        await eventually(lambda: not (directory / "agent/pods" / uid).exists())
        await eventually(lambda: not list((directory / "logs").glob(f"*{uid}")))
        search = f"/logSearch/default?namespaceCreated=1970-01-01T00:00:00Z&owner=Pod/{name}"
        _, archived = await world.ask(f"{search}&pattern=there")
        assert (archived.count('"text":'), archived.count('"text":"there"')) == (1, 1)

    play(scenario)


def test_the_node_is_ready(play: Play) -> None:
    async def scenario(world: World) -> None:
        await eventually(lambda: bool(world.api.objects(NODE)))
        (node,) = world.api.objects(NODE)
        conditions = {c["type"]: c for c in node["status"]["conditions"]}
        assert conditions["Ready"]["status"] == "True", conditions["Ready"]
        info = node["status"]["nodeInfo"]
        assert info["containerRuntimeVersion"] == f"containerd://{containerd_version()}"
        assert int(node["status"]["capacity"]["cpu"]) == os.cpu_count()

    play(scenario)


def test_crashes_are_restarted_with_back_off_and_previous_logs(play: Play) -> None:
    async def scenario(world: World) -> None:
        name = await world.run("echo I am here; exit 3")
        pod = await world.until(name, lambda p: waiting(p) == "CrashLoopBackOff")
        assert container(pod)["restartCount"] == 1
        assert container(pod)["lastState"]["terminated"]["exitCode"] == 3
        assert "back-off 10s restarting failed container=c" in str(container(pod)["state"])
        await world.says(name, lambda log: log == "I am here\n", "previous=true")
        await world.until(name, lambda p: container(p).get("restartCount") == 2)
        await eventually(lambda: "BackOff" in world.reasons(name))

    play(scenario)


def test_exit_codes_start_errors_and_termination_messages_are_reported(play: Play) -> None:
    async def scenario(world: World) -> None:
        good = await world.run("echo done > /dev/termination-log", restartPolicy="Never")
        bad = await world.run("exit 4", restartPolicy="Never")
        wrong = await world.run(container={"command": ["/no/such"]}, restartPolicy="Never")
        never = await world.run(container={"image": "x/y:1", "imagePullPolicy": "Never"})
        absent = await world.run(container={"image": "registry.test/none:1"})
        pod = await world.until(good, lambda p: phase(p) == "Succeeded")
        assert container(pod)["state"]["terminated"]["message"] == "done\n"
        pod = await world.until(bad, lambda p: phase(p) == "Failed")
        assert container(pod)["state"]["terminated"]["exitCode"] == 4
        pod = await world.until(wrong, lambda p: phase(p) == "Failed")
        assert container(pod)["state"]["terminated"]["reason"] == "StartError"
        await world.until(never, lambda p: waiting(p) == "ErrImageNeverPull")
        await world.until(absent, lambda p: waiting(p) == "ErrImagePull")
        await world.until(absent, lambda p: waiting(p) == "ImagePullBackOff")

    play(scenario)


def test_init_containers_go_first_and_in_order(play: Play) -> None:
    async def scenario(world: World) -> None:
        mount = [{"name": "v", "mountPath": "/v"}]

        def init(name: str) -> Json:
            command = ["sh", "-c", f"echo {name} >> /v/log"]
            return {"name": name, "image": BUSYBOX, "command": command, "volumeMounts": mount}

        name = await world.run(
            f"cat /v/log; {FOREVER}",
            container={"volumeMounts": mount},
            initContainers=[init("one"), init("two")],
            volumes=[{"name": "v", "emptyDir": {}}],
        )
        pod = await world.until(name, ready)
        await world.says(name, lambda log: log == "one\ntwo\n")
        assert [s["ready"] for s in pod["status"]["initContainerStatuses"]] == [True, True]

    play(scenario)


def test_probes_restart_containers_and_set_readiness(play: Play) -> None:
    async def scenario(world: World) -> None:
        serve = "mkdir -p /www; httpd -h /www -p 8080; "
        live = await world.run(
            f"touch /ok; (sleep 2; rm /ok) & {FOREVER}",
            container={
                "livenessProbe": {
                    "exec": {"command": ["cat", "/ok"]},
                    "periodSeconds": 1,
                    "failureThreshold": 1,
                }
            },
        )
        web = await world.run(
            serve + "until [ -e /v/go ]; do sleep 0.1; done; echo yes > /www/up; " + FOREVER,
            shares=True,
            container={
                "ports": [{"name": "http", "containerPort": 8080}],
                "readinessProbe": {
                    "httpGet": {"path": "/up", "port": "http"},
                    "periodSeconds": 1,
                },
                "startupProbe": {"tcpSocket": {"port": 8080}, "periodSeconds": 1},
            },
        )
        pod = await world.until(web, lambda p: phase(p) == "Running")
        assert not ready(pod)
        failed = "Readiness probe failed: HTTP probe failed with statuscode: 404"
        await eventually(lambda: failed in world.messages())
        assert not ready(await world.pod(web))
        (world.shared / "go").touch()
        await world.until(web, ready)
        await world.until(live, lambda p: container(p).get("restartCount", 0) >= 1)
        killed = "Container c failed liveness probe, will be restarted"
        await eventually(lambda: killed in world.messages())

    play(scenario)


def test_sigterm_is_sent_after_the_pre_stop_hook(play: Play) -> None:
    async def scenario(world: World) -> None:
        def write(text: str) -> Json:
            return {"exec": {"command": ["sh", "-c", f"echo {text} >> /v/log"]}}

        name = await world.run(
            "trap 'echo term >> /v/log; exit 0' TERM; while :; do sleep 0.1; done",
            shares=True,
            container={"lifecycle": {"postStart": write("post"), "preStop": write("pre")}},
        )
        await world.until(name, ready)
        await world.api.delete(POD, name, "default", grace_s=LATE_S)
        await world.gone(name)
        assert (world.shared / "log").read_text().split() == ["post", "pre", "term"]

    play(scenario)


def test_pod_ignoring_sigterm_is_killed_after_a_shortened_grace_period(play: Play) -> None:
    async def scenario(world: World) -> None:
        name = await world.run("trap '' TERM; while :; do sleep 0.1; done")
        await world.until(name, ready)
        await world.api.delete(POD, name, "default", grace_s=LATE_S)
        await eventually(lambda: "Killing" in world.reasons(name))
        await world.api.delete(POD, name, "default", grace_s=1)
        await world.gone(name)

    play(scenario)
