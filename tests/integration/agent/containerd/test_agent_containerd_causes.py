"""Each cause for which a pod does not start has its Event, on a real containerd."""

from support.agent.containerd_host import BUSYBOX
from support.agent.containerd_world import Play, World, waiting
from support.objects.agent import phase, ready
from support.waiting import eventually
from wherry.agent.pod.isolation.plugin import has_apparmor
from wherry.api.kinds import CONFIG_MAP, EVENT, NODE, POD, RUNTIME_CLASS


def own(**fields):
    return {"container": fields}


def context(**fields):
    return {"securityContext": fields}


def volume(**source):
    return own(volumeMounts=[MOUNT]) | {"volumes": [{"name": "v", **source}]}


ROWS = [
    ("too little CPU", "OutOfcpu", "didn't have enough resource: cpu"),
    ("too little memory", "OutOfmemory", "didn't have enough resource: memory"),
    ("a host port is taken", "NodePorts", "didn't have free ports"),
    ("`nodeSelector` does not fit", "NodeAffinity", "didn't match Pod's node affinity/selector"),
    ("node affinity does not fit", "NodeAffinity", "didn't match Pod's node affinity/selector"),
    ("a NoExecute taint", "TaintToleration", "had taints that the pod didn't tolerate"),
    ("a pod for Windows", "PodOSNotSupported", "OS field doesn't match node OS"),
    ("an unsafe sysctl", "SysctlForbidden", "not allowlisted"),
    ("the node has no AppArmor", "AppArmor", "AppArmor is not enabled on the host"),
    (
        "strict groups before containerd 2",
        "SupplementalGroupsPolicyNotSupported",
        "is not supported in this node",
    ),
    ("`lifecycle.stopSignal`", "PodFeatureUnsupported", "ContainerStopSignals"),
    ("a volume's ConfigMap is missing", "FailedMount", 'configmap "x" not found'),
    ("a volume's Secret is missing", "FailedMount", 'secret "x" not found'),
    ("a volume's key is missing", "FailedMount", "references non-existent config key"),
    ("a claim is missing", "FailedMount", '"x" not found'),
    ("a hostPath is of another type", "FailedMount", "hostPath type check failed"),
    ("a volume type is not supported", "FailedMount", "has no source that this node knows"),
    ("the RuntimeClass was deleted", "FailedCreatePodSandBox", '"x" not found'),
    (
        "containerd lacks the handler",
        "FailedCreatePodSandBox",
        'no runtime for "runsc" is configured',
    ),
    (
        "`hostUsers: false` before containerd 2",
        "FailedCreatePodSandBox",
        "does not support user namespaces",
    ),
    ("the host name is too long", "FailedCreatePodSandBox", "failed to construct FQDN"),
    ("the image's name is invalid", "InspectFailed", "invalid reference format"),
    (
        "the image may not be pulled",
        "ErrImageNeverPull",
        "is not present with pull policy of Never",
    ),
    ("the pull fails", "Failed", "Failed to pull image"),
    (
        "a pull secret is missing",
        "FailedToRetrieveImagePullSecret",
        "Unable to retrieve some image pull secrets (x)",
    ),
    ("a variable's Secret is missing", "Failed", 'secret "x" not found'),
    ("a variable's key is missing", "Failed", "couldn't find key x in ConfigMap"),
    ("`subPathExpr` leaves the volume", "Failed", "must not be an absolute path"),
    ("`runAsNonRoot` with an image for root", "Failed", "image will run as root"),
    ("the seccomp profile is missing", "Failed", "cannot load seccomp profile"),
    ("the command is not in the image", "Failed", "executable file not found"),
    ("an init container fails", "BackOff", "Back-off restarting failed container"),
    ("the postStart hook fails", "FailedPostStartHook", "PostStartHook failed"),
    ("a probe's command is not in the image", "Unhealthy", "Startup probe errored"),
]
"""The cause, the reason of its Event, and a part of the message."""
USUAL = {"hostNetwork": True, "restartPolicy": "Never", "tolerations": [{"operator": "Exists"}]}
MOUNT = {"name": "v", "mountPath": "/v"}
LOCAL = {"type": "Localhost", "localhostProfile": "x"}
PORT = own(ports=[{"containerPort": 80, "hostPort": 80}])
INIT = {"initContainers": [{"name": "i", "image": BUSYBOX, "command": ["false"]}]}
SPECS = {
    "too little CPU": own(resources={"requests": {"cpu": "9999"}}),
    "too little memory": own(resources={"requests": {"memory": "1Pi"}}),
    "a host port is taken": PORT,
    "`nodeSelector` does not fit": {"nodeSelector": {"disk": "ssd"}},
    "node affinity does not fit": {
        "affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {}}}
    },
    "a NoExecute taint": {"tolerations": []},
    "a pod for Windows": {"os": {"name": "windows"}},
    "an unsafe sysctl": context(sysctls=[{"name": "kernel.msgmax", "value": "1"}]),
    "the node has no AppArmor": context(appArmorProfile=LOCAL),
    "strict groups before containerd 2": context(supplementalGroupsPolicy="Strict"),
    "`lifecycle.stopSignal`": own(lifecycle={"stopSignal": "SIGINT"}),
    "a volume's ConfigMap is missing": volume(configMap={"name": "x"}),
    "a volume's Secret is missing": volume(secret={"secretName": "x"}),
    "a volume's key is missing": volume(
        configMap={"name": "empty", "items": [{"key": "x", "path": "x"}]}
    ),
    "a claim is missing": volume(persistentVolumeClaim={"claimName": "x"}),
    "a hostPath is of another type": volume(hostPath={"path": __file__, "type": "Directory"}),
    "a volume type is not supported": volume(iscsi={}),
    "the RuntimeClass was deleted": {"runtimeClassName": "x"},
    "containerd lacks the handler": {"runtimeClassName": "gvisor"},
    "`hostUsers: false` before containerd 2": {"hostUsers": False},
    "the host name is too long": {
        "hostNetwork": False,
        "setHostnameAsFQDN": True,
        "subdomain": "x" * 60,
    },
    "the image's name is invalid": own(image="Nginx"),
    "the image may not be pulled": own(image="x", imagePullPolicy="Never"),
    "the pull fails": own(image="registry.test/x"),
    "a pull secret is missing": own(image="registry.test/x")
    | {"imagePullSecrets": [{"name": "x"}]},
    "a variable's Secret is missing": own(envFrom=[{"secretRef": {"name": "x"}}]),
    "a variable's key is missing": own(
        env=[{"name": "X", "valueFrom": {"configMapKeyRef": {"name": "empty", "key": "x"}}}]
    ),
    "`subPathExpr` leaves the volume": volume(emptyDir={})
    | own(volumeMounts=[MOUNT | {"subPathExpr": "/x"}]),
    "`runAsNonRoot` with an image for root": context(runAsNonRoot=True),
    "the seccomp profile is missing": context(seccompProfile=LOCAL),
    "the command is not in the image": own(command=["x"]),
    "an init container fails": INIT | {"restartPolicy": "Always"},
    "the postStart hook fails": own(lifecycle={"postStart": {"exec": {"command": ["false"]}}}),
    "a probe's command is not in the image": own(
        startupProbe={"exec": {"command": ["x"]}, "timeoutSeconds": 60}
    ),
}


def test_each_pod_start_failure_emits_its_event(play: Play) -> None:
    assert [cause for cause, _, _ in ROWS] == list(SPECS)

    async def scenario(world: World) -> None:
        agent = world.agent.agent
        await agent.heartbeat.registered.wait()
        await world.api.patch(
            NODE, "n1", b'{"spec": {"taints": [{"key": "x", "effect": "NoExecute"}]}}'
        )
        await world.api.create(
            RUNTIME_CLASS, b'{"metadata": {"name": "gvisor"}, "handler": "runsc"}'
        )
        await world.put(CONFIG_MAP, "empty")
        failed = await world.until(await world.run(**USUAL, **INIT), lambda p: phase(p) == "Failed")
        assert waiting(failed) == "PodInitializing"
        await world.run(**USUAL, **PORT, runtimeClassName="x")
        modern = bool((await agent.runtime.features()).handlers)
        rows = [r for r in ROWS if not (modern and "containerd 2" in r[0])]
        rows = [r for r in rows if not (has_apparmor() and "AppArmor" in r[0])]
        names = {cause: await world.run(**USUAL | SPECS[cause]) for cause, _, _ in rows}

        def untold() -> list[str]:
            told = [
                (e["involvedObject"]["name"], e["reason"], e["message"])
                for e in world.api.objects(EVENT)
            ]
            return [
                cause
                for cause, reason, text in rows
                if not any(e[:2] == (names[cause], reason) and text in e[2] for e in told)
            ]

        try:
            await eventually(lambda: not untold())
        finally:
            assert untold() == []
        assert not any(map(ready, world.api.objects(POD)))
        rejected = await world.until(names["an unsafe sysctl"], lambda p: phase(p) == "Failed")
        assert "containerStatuses" not in rejected["status"], "kubectl get shows the pod's reason"

    play(scenario)
