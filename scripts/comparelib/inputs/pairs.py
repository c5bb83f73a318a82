"""Rules about two fields at once, or about a subresource, which a change of one field never
meets.
"""

from collections.abc import Iterator
from random import Random

from comparelib.case import FRESH, MERGE, STRATEGIC, Case, Object, Request
from comparelib.inputs.world import Sample, World

_ANNOTATIONS = (
    "container.apparmor.security.beta.kubernetes.io/c",
    "container.seccomp.security.alpha.kubernetes.io/c",
    "seccomp.security.alpha.kubernetes.io/pod",
)
_ANNOTATED = ("unconfined", "runtime/default", "localhost/a", "localhost/b")
_PROFILES = (
    {"type": "Unconfined"},
    {"type": "RuntimeDefault"},
    {"type": "Localhost", "localhostProfile": "a"},
)


def _pod(metadata: Object, spec: Object, container: Object) -> Object:
    spec = spec | {"automountServiceAccountToken": False}
    containers = [{"name": "c", "image": "c:1", **container}]
    return {"metadata": {"name": FRESH, **metadata}, "spec": spec | {"containers": containers}}


def _profiles(rng: Random) -> Object:
    def context() -> Object:
        fields = rng.sample(("appArmorProfile", "seccompProfile"), rng.randrange(2))
        return {"securityContext": {name: rng.choice(_PROFILES) for name in fields}}

    return _pod(
        {"annotations": {rng.choice(_ANNOTATIONS): rng.choice(_ANNOTATED)}}, context(), context()
    )


def _host(rng: Random) -> Object:
    def context() -> Object:
        options = rng.choice(({}, {}, {"hostProcess": True}, {"hostProcess": False}))
        return {"securityContext": {"windowsOptions": options}}

    spec: Object = {name: rng.random() < 0.5 for name in ("hostUsers", "hostNetwork")}
    spec["volumes"] = [{"name": "v", "persistentVolumeClaim": {"claimName": "sample"}}]
    devices = rng.choice(({}, {"volumeDevices": [{"name": "v", "devicePath": "/dev/v"}]}))
    return _pod({}, spec | context(), devices | context())


def _restart(rng: Random, pods: str) -> Case:
    """Report a container as ended, and then as running."""
    rules = [
        {"action": "Restart", "exitCodes": {"operator": rng.choice(("In", "NotIn")), "values": [1]}}
    ]
    own: tuple[Object, ...] = (
        {},
        {"restartPolicy": "OnFailure"},
        {"restartPolicy": "Never", "restartPolicyRules": rules},
    )
    pod = _pod({}, {"restartPolicy": rng.choice(("Never", "OnFailure"))}, rng.choice(own))
    requests = [Request("Pod create", "POST", pods, pod)]
    states: list[Object] = [{"terminated": {"exitCode": rng.randrange(3)}}, {"running": {}}]
    for state in states:
        patch = {"status": {"containerStatuses": [{"name": "c", "state": state}]}}
        requests.append(Request("Pod status", "PATCH", f"{pods}/{FRESH}/status", patch, MERGE))
    return Case(requests, leaves=f"{pods}/{FRESH}")


def _scale(rng: Random, workload: Sample) -> Case:
    """Patch `scale` with a body that may name the workload's kind, as Ansible's k8s_scale does."""
    named = {name: workload.object[name] for name in ("apiVersion", "kind") if rng.random() < 0.7}
    patch = named | {"spec": {"replicas": rng.randrange(3)}}
    path = f"{workload.path}/scale?dryRun=All"
    media = rng.choice((STRATEGIC, MERGE))
    return Case([Request(f"{workload.topic} scale", "PATCH", path, patch, media)])


def cases(world: World, rng: Random) -> Iterator[Case]:
    pods, account, namespace = map(world.sample, ("Pod", "ServiceAccount", "Namespace"))
    others = [
        Request(
            "TokenRequest create", "POST", f"{account.path}/token", {"metadata": {"uid": "other"}}
        ),
        *(
            Request(
                "Namespace finalize",
                "PUT",
                f"{namespace.path}/finalize?dryRun=All",
                namespace.object | {"spec": {"finalizers": [name]}},
            )
            for name in ("a.example/b", "a", "a b")
        ),
    ]
    workloads = [sample for sample in world.samples if "scale" in sample.subresources]
    while True:
        [way] = rng.choices(("pod", "restart", "scale", "other"), (8, 1, 2, 1))
        if way == "pod":
            pod = rng.choice((_profiles, _host))(rng)
            yield Case([Request("Pod create", "POST", f"{pods.collection}?dryRun=All", pod)])
        elif way == "restart":
            yield _restart(rng, pods.collection)
        elif way == "scale":
            yield _scale(rng, rng.choice(workloads))
        else:
            yield Case([rng.choice(others)])
