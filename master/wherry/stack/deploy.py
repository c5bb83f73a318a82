"""Applies, lists and removes stacks.

A deploy keeps no state of its own, so one that was interrupted is completed by the next:

1. It refuses to touch objects without the stack's label, and has the API server check the others.
   It also refuses storage changes (`storage.py`), and pods that no node can run (`nodes.py`).
2. It prunes, and waits until those pods are gone: a renamed service may use the same claim or port.
3. It applies each workload when those that it depends on are ready (`waiting.py`).
"""

import asyncio
import json
from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import suppress
from typing import Final

from wherry.api import Object, kinds
from wherry.api.errors import (
    ConfigError,
    ConflictError,
    ForbiddenError,
    NotFoundError,
    StatusError,
    UnavailableError,
)
from wherry.api.exchange import PatchType
from wherry.api.kinds import Kind
from wherry.api.objects import fence
from wherry.client.rest import RestApi
from wherry.stack import nodes, storage
from wherry.stack.model import ROLLBACK, STACK, Stack, Workload
from wherry.stack.names import printable
from wherry.stack.progress import (
    can_roll_back,
    failure,
    given_up,
    keep_shared_addresses,
    key,
    replacement,
    runs_on,
    shown,
    to_prune,
)
from wherry.stack.pull import pull as pull_images
from wherry.stack.waiting import Failure, Seen, Wait

WORKLOADS: Final = (kinds.DEPLOYMENT, kinds.DAEMON_SET, kinds.JOB)
CLAIM: Final = kinds.PERSISTENT_VOLUME_CLAIM
_OTHERS: Final = (
    kinds.INGRESS,
    kinds.SERVICE,
    kinds.NETWORK_POLICY,
    kinds.CONFIG_MAP,
    kinds.SECRET,
)
_KINDS: Final = {kind.kind: kind for kind in (*WORKLOADS, *_OTHERS, CLAIM)}
_MANAGER: Final = "wherry-stack"
_DNS: Final = (kinds.CONFIG_MAP, "coredns-custom")
_FENCED_PORTS: Final = (
    "a fenced namespace has no LoadBalancer: in `ports:`, name only the container's port to get a "
    "node port, or have an administrator raise the quota (see 'wherry docs users#fence-a-namespace')"
)
_POLL_S: Final = 1.0
_NODE_STATUS_S: Final = 15.0
"""How long to wait for a Node's status to list an image, which takes up to 10 s after `wherry
image load`."""
_AGENT_S: Final = 10.0
_ROLLBACK_S: Final = 120.0


def rewrites_key(name: str) -> str:
    """Return the stack's key in the ConfigMap `kube-system/coredns-custom`."""
    return f"stack-{name}.override"


async def find(api: RestApi, wanted: Iterable[Kind], name: str = "") -> list[Object]:
    """Return the objects of the `wanted` kinds in the stack `name`; with "", in all stacks."""
    labels = f"{STACK}={name}" if name else STACK
    found: list[Object] = []
    for kind in wanted:
        try:
            found += map(json.loads, (await api.list(kind, name, labels=labels)).items)
        except ForbiddenError:
            if kind != kinds.INGRESS:  # only a stack with HTTPS needs rights on Ingresses
                raise
    return found


def _refuse(problems: Sequence[str]) -> None:
    if problems:
        raise ConfigError("\n  ".join(["the stack was not deployed:", *map(printable, problems)]))


def _storage_problems(
    stack: Stack, actual: Collection[Object], allowed: Collection[str]
) -> list[str]:
    claims = {key(obj)[1]: obj for obj in actual if obj["kind"] == CLAIM.kind}
    workloads = [obj for obj in actual if _KINDS[obj["kind"]] in WORKLOADS]
    changes = storage.changes(stack, workloads, claims, allowed)
    return [
        *([*changes, storage.REMEDY] if changes else ()),
        *(why for name, why in stack.unfilled.items() if name not in claims),
        *nodes.split_claims(stack, claims.values()),
    ]


class Deployer:
    """Deploys or removes the Compose stack `name`, reporting each step through `say`.

    Each wait lasts at most `timeout_s`.
    """

    def __init__(
        self, api: RestApi, name: str, say: Callable[[str], None], timeout_s: float
    ) -> None:
        self._api, self._name, self._say, self._timeout_s = api, name, say, timeout_s

    async def deploy(
        self,
        stack: Stack,
        *,
        dry_run: bool = False,
        detach: bool = False,
        pull: bool = False,
        change_storage: Collection[str] = (),
    ) -> None:
        """Create, update and prune the namespace's objects so that they match `stack`.

        The containers named in `change_storage` may have their volumes changed.

        Raises:
            ConfigError: the stack cannot be applied, or a service does not get ready.
        """
        exists = await self._get(kinds.NAMESPACE, self._name) is not None
        actual = {key(obj): obj for obj in await find(self._api, _KINDS.values(), self._name)}
        _refuse(
            [
                *_storage_problems(stack, actual.values(), change_storage),
                *await self._node_problems(stack),
            ]
        )
        if not exists and not dry_run:
            body = json.dumps({"metadata": {"name": self._name}}).encode()
            await self._api.create(kinds.NAMESPACE, body)
            self._say(f"namespace/{self._name} created")
        keep_shared_addresses(stack, actual.values())
        await self._check(stack, actual, "default" if dry_run and not exists else self._name)
        await self._rewrite(stack.rewrites, dry_run=True)
        users = await find(self._api, (kinds.REPLICA_SET, kinds.POD), self._name)
        pruned = to_prune(stack, actual.values(), users)
        for (kind, name), obj in actual.items():
            if kind == CLAIM.kind and (kind, name) not in {*stack.objects, *stack.external}:
                self._say(f"{shown(obj)} is no longer used, and keeps its data")
        if dry_run:
            for obj in stack.manifests():
                self._say(f"{shown(obj)} accepted (server dry run)")
            for obj in pruned:
                self._say(f"{shown(obj)} pruned (dry run)")
            return
        pods = [obj for obj in users if obj["kind"] == kinds.POD.kind]
        if pull:
            await pull_images(
                self._api,
                stack,
                await self._list(kinds.NODE),
                pods,
                say=self._say,
                timeout_s=self._timeout_s,
            )
        nodes.stay(stack, actual.values(), pods)
        await self._delete(pruned, "pruned")
        await self._rewrite(stack.rewrites)
        for its_key, obj in sorted(stack.objects.items()):
            await self._apply(obj, actual.get(its_key))
        await self._start(stack, actual, detach=detach)

    async def remove(self, *, volumes: bool) -> None:
        """Delete the stack's objects, its PVCs only with `volumes`; the namespace stays.

        Raises:
            ConfigError: there is no such stack, or its pods do not end.
        """
        found = await find(self._api, _KINDS.values(), self._name)
        await self._rewrite([])
        if not found:
            raise ConfigError(f"nothing found in stack {self._name}")
        # Policies and claims go only after the pods that they protect and serve.
        for group in (WORKLOADS, (*_OTHERS, CLAIM) if volumes else _OTHERS):
            await self._delete([obj for obj in found if _KINDS[obj["kind"]] in group], "deleted")
        for obj in found:
            if obj["kind"] == CLAIM.kind and not volumes:
                self._say(f"{shown(obj)} keeps its data; --volumes deletes it")

    async def _get(self, kind: Kind, name: str, namespace: str = "") -> Object | None:
        try:
            found: Object = json.loads(await self._api.get(kind, name, namespace or self._name))
        except NotFoundError:
            return None
        return found

    async def _list(self, kind: Kind, namespace: str = "") -> list[Object]:
        return [json.loads(item) for item in (await self._api.list(kind, namespace)).items]

    async def _node_problems(self, stack: Stack) -> list[str]:
        deadline = asyncio.get_running_loop().time() + min(self._timeout_s, _NODE_STATUS_S)
        while True:
            try:
                found = await self._list(kinds.NODE)
            except ForbiddenError:
                return []
            missing = nodes.missing_images(stack, found)
            if not missing or asyncio.get_running_loop().time() >= deadline:
                break
            await asyncio.sleep(_POLL_S)
        allowed = {}
        for node in found if any(map(nodes.unsafe_sysctls, stack.workloads)) else ():
            name = node["metadata"]["name"]
            # An agent of an earlier release does not have the key.
            with suppress(StatusError, UnavailableError, TimeoutError, KeyError):
                async with asyncio.timeout(_AGENT_S):
                    page = await self._api.request("GET", f"/api/v1/nodes/{name}/proxy/configz")
                allowed[name] = json.loads(page)["kubeletconfig"]["allowedUnsafeSysctls"]
        refused = nodes.refused_sysctls(stack, found, allowed)
        return [*nodes.unknown_nodes(stack, found), *missing, *refused]

    async def _check(
        self, stack: Stack, actual: dict[tuple[str, str], Object], namespace: str
    ) -> None:
        """Dry-run the stack's objects, and raise `ConfigError` before anything has changed.

        The dry runs go to `namespace`, which is `default` if the stack's own does not exist yet.
        """
        problems = [
            f"{kind.lower()}/{name} is external: create it in the namespace {self._name}"
            for kind, name in sorted(stack.external)
            if await self._get(_KINDS[kind], name) is None
        ]
        for obj in stack.manifests():
            kind, old = _KINDS[obj["kind"]], actual.get(key(obj))
            if old is None and await self._get(kind, key(obj)[1]):
                problems.append(f"{shown(obj)} exists and does not belong to the stack")
            elif old and "deletionTimestamp" in old["metadata"] and kind != kinds.JOB:
                problems.append(f"{shown(obj)} is being deleted; deploy when it is gone")
            elif not (old and kind == CLAIM):
                try:
                    await self._try(obj, old, namespace)
                except StatusError as error:
                    problems.append(f"{shown(obj)}: {error}")
                    if fence.LIMITS in str(error) and "services.loadbalancers" in str(error):
                        problems.append(_FENCED_PORTS)
        _refuse(problems)

    async def _try(self, obj: Object, old: Object | None, namespace: str) -> None:
        """Send the create or patch of one stack object to the API server as a dry run."""
        kind, query = _KINDS[obj["kind"]], "?dryRun=All&fieldValidation=Strict"
        path = kind.path(namespace, key(obj)[1]) + query
        if namespace != self._name or kind == kinds.JOB:  # the name may be taken at present
            body = json.dumps(obj | {"metadata": {"generateName": f"{key(obj)[1]}-"}}).encode()
            await self._api.request("POST", kind.path(namespace) + query, body)
        elif old and kind in WORKLOADS:
            body, how = json.dumps(replacement(obj, old)).encode(), PatchType.STRATEGIC
            await self._api.request("PATCH", path, body, headers={"Content-Type": how})
        else:
            path, body = f"{path}&force=true&fieldManager={_MANAGER}", json.dumps(obj).encode()
            await self._api.request("PATCH", path, body, headers={"Content-Type": PatchType.APPLY})

    async def _rewrite(self, lines: Sequence[str], *, dry_run: bool = False) -> None:
        """Write the stack's DNS rewrite `lines` to its key in the ConfigMap `coredns-custom`.

        Without lines the key is removed. Other keys are left alone.
        """
        (kind, name), text = _DNS, "".join(f"{line}\n" for line in lines) or None
        data = {"data": {rewrites_key(self._name): text}}
        query = "?dryRun=All" if dry_run else ""
        try:
            old = await self._get(kind, name, "kube-system")
            if (old or {}).get("data", {}).get(rewrites_key(self._name)) == text:
                return
            if old is None:
                body = json.dumps({"metadata": {"name": name}, **data}).encode()
                await self._api.request("POST", kind.path("kube-system") + query, body)
            else:
                path, headers = kind.path("kube-system", name), {"Content-Type": PatchType.MERGE}
                await self._api.request(
                    "PATCH", path + query, json.dumps(data).encode(), headers=headers
                )
        except ForbiddenError as error:
            if lines:
                raise ConfigError(
                    f"names with `_` or `.` need a rewrite in the cluster's DNS: {error}. "
                    "Use names of letters, digits and `-`, or ask an administrator to deploy"
                ) from error

    async def _apply(self, obj: Object, old: Object | None) -> None:
        kind, name = _KINDS[obj["kind"]], key(obj)[1]
        pods = await find(self._api, [kinds.POD], self._name) if old and kind in WORKLOADS else []
        if old and kind == kinds.JOB and not runs_on(obj, old, pods):
            await self._delete([old], "deleted")  # it runs again, as with `docker compose up`
            old = None
        elif old and kind in WORKLOADS and not failure(obj, old | {"status": {}}):
            # Its template stays. A new pod tries at once, and shows no failure of an earlier deploy.
            for pod in given_up(old, pods):
                with suppress(NotFoundError, ConflictError):
                    uid = pod["metadata"]["uid"]
                    await self._api.delete(kinds.POD, key(pod)[1], self._name, uid=uid)
        if old and kind in (CLAIM, kinds.JOB):  # a claim's owner may have enlarged it
            new = old
        elif old and kind in WORKLOADS:
            body, how = json.dumps(replacement(obj, old)).encode(), PatchType.STRATEGIC
            new = json.loads(await self._api.patch(kind, name, body, self._name, patch_type=how))
        else:
            body = json.dumps(obj).encode()
            new = json.loads(await self._api.apply(kind, name, body, self._name, manager=_MANAGER))
        same = old and old.get("spec") == new.get("spec")
        self._say(f"{shown(obj)} {'unchanged' if same else 'configured' if old else 'created'}")

    async def _delete(self, objects: Sequence[Object], word: str) -> None:
        """Delete `objects` by uid, and wait until they and their pods are gone.

        `word` is printed after each object's name: "deleted" or "pruned".
        """
        for obj in objects:
            kind, uid = _KINDS[obj["kind"]], obj["metadata"]["uid"]
            how = "Foreground" if kind in WORKLOADS else ""
            with suppress(NotFoundError, ConflictError):
                await self._api.delete(kind, key(obj)[1], self._name, uid=uid, propagation=how)
                self._say(f"{shown(obj)} {word}")
        deadline = asyncio.get_running_loop().time() + self._timeout_s
        for obj in objects:
            while now := await self._get(_KINDS[obj["kind"]], key(obj)[1]):
                if now["metadata"]["uid"] != obj["metadata"]["uid"]:
                    break
                if asyncio.get_running_loop().time() > deadline:
                    raise self._stuck(obj, f"it is not gone after {self._timeout_s:g} s")
                await asyncio.sleep(_POLL_S)

    async def _start(
        self, stack: Stack, old: dict[tuple[str, str], Object], *, detach: bool
    ) -> None:
        pending, wait = [*stack.workloads], Wait()
        applied: list[Workload] = []
        balancers = [
            obj
            for obj in stack.objects.values()
            if obj.get("spec", {}).get("type") == "LoadBalancer"
        ]
        now = asyncio.get_running_loop().time
        deadline = now() + self._timeout_s
        while True:
            for workload in [*pending]:
                if wait.fulfils(workload.needs):
                    await self._apply(workload.object, old.get(key(workload.object)))
                    pending.remove(workload)
                    applied.append(workload)
                    deadline = now() + self._timeout_s
            if detach and not pending:
                return
            seen = await self._look(deadline)
            for line in wait.look(now(), applied, [] if pending else balancers, seen):
                self._say(line)
            rest = f"; not applied yet: {', '.join(it.name for it in pending)}" if pending else ""
            if found := wait.failure:
                undone = await self._give_up(found, old.get(key(found.object)))
                raise self._stuck(
                    found.object, f"not ready and given up: {found.why}{undone}{rest}"
                )
            if wait.settled and not pending:
                return
            if wait.late and now() > deadline:
                why = f": {wait.late[0].why}" if wait.late[0].why else ""
                text = f"not ready after {self._timeout_s:g} s{why}{rest}"
                raise self._stuck(wait.late[0].object, text)
            if not any(wait.fulfils(it.needs) for it in pending):
                await asyncio.sleep(_POLL_S)

    async def _look(self, deadline: float) -> Seen:
        while True:
            try:
                objects = await find(self._api, (*WORKLOADS, kinds.SERVICE), self._name)
                pods = await find(self._api, [kinds.POD], self._name)
                events: list[Object] = []
                with suppress(ForbiddenError):
                    events = await self._list(kinds.EVENT, self._name)
                return Seen({key(obj): obj for obj in objects}, pods, events)
            except UnavailableError:  # a master may restart meanwhile
                if asyncio.get_running_loop().time() > deadline:
                    raise
                await asyncio.sleep(_POLL_S)

    async def _give_up(self, found: Failure, old: Object | None) -> str:
        """Roll back a failed Deployment, or scale it to 0 if nodes reject its pods.

        Return a clause for the error message that says what was done, or "".
        """
        desired, name = found.object, key(found.object)[1]
        if desired["kind"] != kinds.DEPLOYMENT.kind:
            return ""
        actual = await self._get(kinds.DEPLOYMENT, name)
        if actual is None or failure(desired, actual):
            return ""
        if ROLLBACK in actual["metadata"].get("annotations", {}) and old:
            return await self._roll_back(actual)
        if found.rejected and not actual.get("status", {}).get("availableReplicas"):
            await self._set(actual, replicas=0)  # or its ReplicaSet would make pods without end
            return "; it is scaled to 0"
        return ""

    async def _roll_back(self, actual: Object) -> str:
        """Trigger a Deployment's automatic rollback by shortening `progressDeadlineSeconds`.

        The deadline might otherwise never pass: each start of a crashing container counts as
        progress. Return a clause for the error message that gives the outcome.
        """
        spec, name = actual["spec"], key(actual)[1]
        sets = await find(self._api, [kinds.REPLICA_SET], self._name)
        if not can_roll_back(actual, sets):
            return "; there is no complete revision to roll back to"
        shortest_s = spec.get("minReadySeconds", 0) + 1
        await self._set(actual, progressDeadlineSeconds=shortest_s)
        deadline = asyncio.get_running_loop().time() + shortest_s + _ROLLBACK_S
        while asyncio.get_running_loop().time() < deadline:
            now = await self._get(kinds.DEPLOYMENT, name)
            if now is None or now["spec"]["template"] != spec["template"]:
                await self._set(actual, progressDeadlineSeconds=spec["progressDeadlineSeconds"])
                return "; it was rolled back"
            await asyncio.sleep(_POLL_S)
        return "; its rollback is still pending"

    async def _set(self, deployment: Object, **fields: int) -> None:
        body = json.dumps({"metadata": {"uid": deployment["metadata"]["uid"]}, "spec": fields})
        with suppress(NotFoundError, ConflictError):
            await self._api.patch(kinds.DEPLOYMENT, key(deployment)[1], body.encode(), self._name)

    def _stuck(self, obj: Object, why: str) -> ConfigError:
        return ConfigError(
            f"{shown(obj)}: {printable(why)}\nSee: wherry why -n {self._name} {shown(obj)}"
        )
