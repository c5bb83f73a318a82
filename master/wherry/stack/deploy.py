"""Applies, lists and removes stacks.

A deploy keeps no state of its own, so one that was interrupted is completed by the next:

1. It refuses to touch objects without the stack's label, and has the API server check the others.
2. It prunes, and waits until those pods are gone: a renamed service may use the same claim or port.
3. It applies each workload when those that it depends on are ready.
"""

import asyncio
import json
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from typing import Final

from wherry.api import kinds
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
from wherry.client.rest import RestApi
from wherry.stack.model import HEALTHY, STACK, Object, Stack, Workload
from wherry.stack.progress import failure, key, reached, replacement, to_prune

WORKLOADS: Final = (kinds.DEPLOYMENT, kinds.DAEMON_SET, kinds.JOB)
CLAIM: Final = kinds.PERSISTENT_VOLUME_CLAIM
_OTHERS: Final = (kinds.SERVICE, kinds.NETWORK_POLICY, kinds.CONFIG_MAP, kinds.SECRET)
_KINDS: Final = {kind.kind: kind for kind in (*WORKLOADS, *_OTHERS, CLAIM)}
_MANAGER: Final = "wherry-stack"
_DNS: Final = (kinds.CONFIG_MAP, "coredns-custom")
_POLL_S: Final = 1.0


def rewrites_key(name: str) -> str:
    """Return the stack's key in the ConfigMap `kube-system/coredns-custom`."""
    return f"stack-{name}.override"


async def find(api: RestApi, wanted: Iterable[Kind], name: str = "") -> list[Object]:
    """Return the objects of a stack; without a name, of all stacks."""
    labels = f"{STACK}={name}" if name else STACK
    lists = [await api.list(kind, name, labels=labels) for kind in wanted]
    return [json.loads(item) for found in lists for item in found.items]


def _shown(obj: Object) -> str:
    return f"{obj['kind'].lower()}/{obj['metadata']['name']}"


class Deployer:
    """Changes the stack `name`, says what it does, and waits at most `timeout_s` for each step."""

    def __init__(
        self, api: RestApi, name: str, say: Callable[[str], None], timeout_s: float
    ) -> None:
        self._api, self._name, self._say, self._timeout_s = api, name, say, timeout_s

    async def deploy(self, stack: Stack, *, dry_run: bool = False, detach: bool = False) -> None:
        """Make the namespace's objects those of `stack`.

        Raises:
            ConfigError: the stack cannot be applied, or a service does not get ready.
        """
        exists = await self._get(kinds.NAMESPACE, self._name) is not None
        if not exists and not dry_run:
            body = json.dumps({"metadata": {"name": self._name}}).encode()
            await self._api.create(kinds.NAMESPACE, body)
            self._say(f"namespace/{self._name} created")
        actual = {key(obj): obj for obj in await find(self._api, _KINDS.values(), self._name)}
        await self._check(stack, actual, "default" if dry_run and not exists else self._name)
        await self._rewrite(stack.rewrites, dry_run=True)
        users = await find(self._api, (kinds.REPLICA_SET, kinds.POD), self._name)
        pruned = to_prune(stack, actual.values(), users)
        for (kind, name), obj in actual.items():
            if kind == CLAIM.kind and (kind, name) not in {*stack.objects, *stack.external}:
                self._say(f"{_shown(obj)} is no longer used, and keeps its data")
        if dry_run:
            for obj in stack.manifests():
                self._say(f"{_shown(obj)} accepted (server dry run)")
            for obj in pruned:
                self._say(f"{_shown(obj)} pruned (dry run)")
            return
        await self._delete(pruned, "pruned")
        await self._rewrite(stack.rewrites)
        for its_key, obj in sorted(stack.objects.items()):
            await self._apply(obj, actual.get(its_key))
        await self._start(stack.workloads, actual, detach=detach)

    async def remove(self, *, volumes: bool) -> None:
        """Delete the stack's objects; claims only with `volumes`. The namespace stays.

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
                self._say(f"{_shown(obj)} keeps its data; --volumes deletes it")

    async def _get(self, kind: Kind, name: str, namespace: str = "") -> Object | None:
        try:
            found: Object = json.loads(await self._api.get(kind, name, namespace or self._name))
        except NotFoundError:
            return None
        return found

    async def _check(
        self, stack: Stack, actual: dict[tuple[str, str], Object], namespace: str
    ) -> None:
        """Refuse before anything changes. `namespace` stands in for one that does not exist yet."""
        problems = [
            f"{kind.lower()}/{name} is external: create it in the namespace {self._name}"
            for kind, name in sorted(stack.external)
            if await self._get(_KINDS[kind], name) is None
        ]
        for obj in stack.manifests():
            kind, old = _KINDS[obj["kind"]], actual.get(key(obj))
            if old is None and await self._get(kind, key(obj)[1]):
                problems.append(f"{_shown(obj)} exists and does not belong to the stack")
            elif old and "deletionTimestamp" in old["metadata"] and kind != kinds.JOB:
                problems.append(f"{_shown(obj)} is being deleted; deploy when it is gone")
            elif not (old and kind == CLAIM):
                try:
                    await self._try(obj, old, namespace)
                except StatusError as error:
                    problems.append(f"{_shown(obj)}: {error}")
        if problems:
            raise ConfigError("\n  ".join(["the stack was not deployed:", *problems]))

    async def _try(self, obj: Object, old: Object | None, namespace: str) -> None:
        """Send what `_apply` will send, as a dry run."""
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
        """Set or remove the stack's key among the DNS settings, and leave the others alone."""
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
        if old and kind == kinds.JOB:  # it runs again, as with `docker compose up`
            await self._delete([old], "deleted")
            old = None
        if old and kind == CLAIM:  # its owner may have enlarged it
            new = old
        elif old and kind in WORKLOADS:
            body, how = json.dumps(replacement(obj, old)).encode(), PatchType.STRATEGIC
            new = json.loads(await self._api.patch(kind, name, body, self._name, patch_type=how))
        else:
            body = json.dumps(obj).encode()
            new = json.loads(await self._api.apply(kind, name, body, self._name, manager=_MANAGER))
        same = old and old.get("spec") == new.get("spec")
        self._say(f"{_shown(obj)} {'unchanged' if same else 'configured' if old else 'created'}")

    async def _delete(self, objects: Sequence[Object], word: str) -> None:
        """Delete these very objects, and wait until their pods are gone."""
        for obj in objects:
            kind, uid = _KINDS[obj["kind"]], obj["metadata"]["uid"]
            how = "Foreground" if kind in WORKLOADS else ""
            with suppress(NotFoundError, ConflictError):
                await self._api.delete(kind, key(obj)[1], self._name, uid=uid, propagation=how)
                self._say(f"{_shown(obj)} {word}")
        deadline = asyncio.get_running_loop().time() + self._timeout_s
        for obj in objects:
            while now := await self._get(_KINDS[obj["kind"]], key(obj)[1]):
                if now["metadata"]["uid"] != obj["metadata"]["uid"]:
                    break
                if asyncio.get_running_loop().time() > deadline:
                    raise self._stuck(obj, f"it is not gone after {self._timeout_s:g} s")
                await asyncio.sleep(_POLL_S)

    async def _start(
        self, workloads: Sequence[Workload], old: dict[tuple[str, str], Object], *, detach: bool
    ) -> None:
        pending = [*workloads]
        applied: list[Workload] = []
        conditions: dict[str, set[str]] = {}
        now = asyncio.get_running_loop().time
        deadline = now() + self._timeout_s
        while True:
            for workload in [*pending]:
                if all(need in conditions.get(name, ()) for name, need in workload.needs.items()):
                    await self._apply(workload.object, old.get(key(workload.object)))
                    pending.remove(workload)
                    applied.append(workload)
                    deadline = now() + self._timeout_s
            if detach and not pending:
                return
            with suppress(UnavailableError):  # a master may restart meanwhile
                await self._observe(applied, conditions)
            late = [it for it in applied if HEALTHY not in conditions.get(it.name, ())]
            if not late and not pending:
                return
            if late and now() > deadline:
                waiting = ", ".join(workload.name for workload in pending)
                rest = f"; not applied yet: {waiting}" if pending else ""
                raise self._stuck(late[0].object, f"not ready after {self._timeout_s:g} s{rest}")
            if late:
                await asyncio.sleep(_POLL_S)

    async def _observe(self, applied: Sequence[Workload], conditions: dict[str, set[str]]) -> None:
        """Add the conditions that the workloads have reached since the last look."""
        late = [it for it in applied if HEALTHY not in conditions.get(it.name, ())]
        pods = await find(self._api, [kinds.POD], self._name)
        found = await find(self._api, {_KINDS[it.object["kind"]] for it in late}, self._name)
        actual = {key(obj): obj for obj in found}
        for workload in late:
            obj = actual.get(key(workload.object))
            if (why := failure(workload.object, obj)) or obj is None:
                raise self._stuck(workload.object, why)
            conditions.setdefault(workload.name, set()).update(reached(obj, pods))
            if HEALTHY in conditions[workload.name]:
                self._say(f"{_shown(obj)} is {'complete' if obj['kind'] == 'Job' else 'ready'}")

    def _stuck(self, obj: Object, why: str) -> ConfigError:
        return ConfigError(f"{_shown(obj)}: {why}\nSee: wherry why -n {self._name} {_shown(obj)}")
