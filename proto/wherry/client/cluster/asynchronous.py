"""`AsyncClient`: kubectl's `apply`, `get`, `wait` and others as coroutines."""

import asyncio
import json
import os
import re
from collections.abc import AsyncGenerator, Callable, Mapping
from contextlib import aclosing, suppress
from functools import partial
from typing import Any, Final, Literal, Self

from wherry.api import Object
from wherry.api.discovery import Served, find_kind
from wherry.api.errors import (
    ConfigError,
    ConflictError,
    ForbiddenError,
    InvalidError,
    NotFoundError,
    UnavailableError,
)
from wherry.api.kinds import POD, Kind
from wherry.client.cluster import manifests
from wherry.client.cluster.connection import Connection, RestConnection
from wherry.client.cluster.manifests import Source
from wherry.client.cluster.wait import WAIT_S, Until, Wait, WaitTimeoutError
from wherry.client.cluster.watch import Event, ResumingWatch
from wherry.client.kubeconfig import ClientConfig, load

Kubeconfig = str | os.PathLike[str] | ClientConfig | None
Objects = list[Object]
FIELD_MANAGER: Final = "wherry-client"
TIMEOUT_S: Final = 30.0
_SET_BY_SERVER: Final = ("managedFields", "resourceVersion", "uid")


class AsyncClient:
    """A client of a cluster, which connects at its first call and moves between the masters.

    Objects are dicts, and are named as for kubectl: `deployment/web`, `deploy/web`,
    `widgets.example.com/a`, or `pods` for all of a kind. `namespace` defaults to that of the
    context or the pod.

    A refusal raises its `wherry.api.errors.StatusError`. If a master is lost during `create`,
    `patch` or `delete`, the call raises `UnavailableError`, and the write may have happened.

    Args:
        kubeconfig: Default: $KUBECONFIG, ~/.kube/config, or in a pod its ServiceAccount.
        context: Default: the current one.
        protocol: "rest" works with any Kubernetes cluster, but only with the kubeconfig's server.
        field_manager: The owner of the fields that this client writes.
        timeout: How many seconds a request may take, with its attempts at other masters.

    Raises:
        ConfigError: there is no usable kubeconfig.
    """

    def __init__(
        self,
        kubeconfig: Kubeconfig = None,
        *,
        context: str = "",
        protocol: Literal["grpc", "rest"] = "grpc",
        field_manager: str = FIELD_MANAGER,
        timeout: float = TIMEOUT_S,
    ) -> None:
        if protocol not in ("grpc", "rest"):
            raise ConfigError(f'protocol={protocol!r}: expected "grpc" or "rest"')
        if isinstance(kubeconfig, ClientConfig):
            config = kubeconfig
        else:
            config = load(os.path.expanduser(kubeconfig or ""), context)  # noqa: PTH111  # keeps ""
        self.namespace = config.namespace
        self.discovered: list[Served] = []
        """The cache of API discovery; an unknown name refreshes it."""
        self._field_manager = field_manager
        self._timeout_s = timeout
        self._rest = RestConnection(
            config, user_agent=field_manager, timeout_s=timeout, connect_s=timeout
        )
        self._api: Connection = self._rest
        if protocol == "grpc":
            from wherry.client.cluster.grpc_connection import GrpcConnection  # loads grpcio

            self._api = GrpcConnection(config, field_manager=field_manager, timeout_s=timeout)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Close the connections; a later call connects again."""
        await self._api.close()
        await self._rest.close()

    async def served(self) -> list[Kind]:
        """Run API discovery and return the served kinds, each group's preferred version first."""
        self.discovered[:] = await self._api.discover()
        return [each.kind for each in self.discovered]

    async def apply(self, *sources: Source, namespace: str | None = None) -> Objects:
        """Apply objects as `kubectl apply --server-side --force-conflicts`; return them as stored.

        A source is YAML or JSON text, the path of a file or a directory, a dict, or a list of dicts.
        Namespaces and definitions come first and webhook configurations last; a definition is
        served when the call returns. `namespace` is for objects that name none. An object with
        only a `generateName` is created.

        Raises:
            ConflictError: an object from `get` has changed in the cluster since. Get it again.
        """
        return [await self._write(obj, namespace, create=False) for obj in manifests.read(sources)]

    async def create(self, *sources: Source, namespace: str | None = None) -> Objects:
        """Like `apply`, but raise `AlreadyExistsError` at the first name that is taken."""
        return [await self._write(obj, namespace, create=True) for obj in manifests.read(sources)]

    async def get(
        self,
        what: str,
        *,
        namespace: str | None = None,
        labels: str = "",
        all_namespaces: bool = False,
    ) -> Any:
        """Return one object if `what` is `TYPE/NAME`, or what `list` returns if it is `TYPE`."""
        kind, name = await self._resolve_kind_and_name(what)
        if not name:
            return await self.list(
                what, namespace=namespace, labels=labels, all_namespaces=all_namespaces
            )
        if labels or all_namespaces:
            raise ConfigError(f"{what}: a name cannot be given with labels or all_namespaces")
        return json.loads(await self._api.get(kind, name, namespace or self.namespace))

    async def list(
        self,
        what: str,
        *,
        namespace: str | None = None,
        labels: str = "",
        fields: str = "",
        all_namespaces: bool = False,
    ) -> Objects:
        """Return all objects that match the label and field selectors, fetched page by page."""
        kind, name = await self._resolve_kind_and_name(what)
        within = "" if all_namespaces else namespace or self.namespace
        found = await self._api.list(
            kind, within, labels=labels, fields=_with_name_selector(fields, name)
        )
        return [json.loads(raw) for raw in found.items]

    async def watch(
        self,
        what: str,
        *,
        namespace: str | None = None,
        labels: str = "",
        fields: str = "",
        all_namespaces: bool = False,
        timeout: float | None = None,
    ) -> AsyncGenerator[Event, None]:
        """Yield ADDED for what `list` would return, then each change, until the caller stops.

        The watch resumes at another master without losing or repeating an event. If the changes
        have been compacted meanwhile, it yields one event for each object that differs.

        Raises:
            WaitTimeoutError: `timeout` seconds have passed.
            UnavailableError: no master has answered for the client's `timeout`.
        """
        deadline = None if timeout is None else asyncio.get_running_loop().time() + timeout
        kind, name = await self._resolve_kind_and_name(what)
        within = "" if all_namespaces else namespace or self.namespace
        watch = ResumingWatch(
            self._api, kind, within, labels=labels, fields=_with_name_selector(fields, name)
        )
        async with aclosing(watch.events(self._timeout_s)) as events:
            while True:
                try:
                    async with asyncio.timeout_at(deadline):
                        event = await anext(events)
                except TimeoutError:
                    raise WaitTimeoutError(
                        f"watching {what}: timed out after {timeout:g} s"
                    ) from None
                yield event

    async def wait(
        self,
        what: str,
        until: Until = "create",
        *,
        namespace: str | None = None,
        labels: str = "",
        timeout: float = WAIT_S,
    ) -> Any:
        """Poll `get(what)` until `until` holds, and return the last result (None if deleted).

        `until` is one of `kubectl wait --for`'s `create`, `delete`, `condition=Ready` and
        `condition=Ready=False`, or a function of what `get` returns. While the function raises
        KeyError or IndexError, as for a status that is not written yet, the state is not reached.

        Raises:
            WaitTimeoutError: a poll has ended after `timeout` seconds; it says what was seen.
        """
        wait = Wait(what, until, timeout)
        while True:
            try:
                found = await self.get(what, namespace=namespace, labels=labels)
                if wait.is_met_by(found):
                    return found
            except (NotFoundError, UnavailableError) as error:
                if wait.is_met_by_error(error):
                    return None
            await asyncio.sleep(wait.next_pause_s())

    async def patch(
        self,
        what: str,
        patch: Mapping[str, Any],
        *,
        namespace: str | None = None,
        subresource: str = "",
    ) -> Object:
        """Send a JSON merge patch to the object `what` (`TYPE/NAME`); return the result.

        `subresource` may be `status` or `scale`. A value of None in `patch` removes that field.
        """
        (kind, name), body = await self._resolve_object(what), json.dumps(patch).encode()
        within = namespace or self.namespace
        return dict(json.loads(await self._api.merge_patch(kind, name, body, within, subresource)))

    async def delete(self, what: str, *, namespace: str | None = None) -> None:
        """Delete the object `what` (`TYPE/NAME`) with background propagation, without waiting.

        `wait(what, "delete")` waits until the object is gone.
        """
        kind, name = await self._resolve_object(what)
        await self._api.delete(kind, name, namespace or self.namespace, propagation="Background")

    async def logs(self, pod: str, *, namespace: str | None = None, container: str = "") -> str:
        """Return the log of a pod, named `NAME` or `pod/NAME`."""
        name, within = await self._resolve_pod(pod), namespace or self.namespace
        return "".join(
            [text async for text in self._api.log(name, within, container, follow=False)]
        )

    async def follow_logs(
        self, pod: str, *, namespace: str | None = None, container: str = ""
    ) -> AsyncGenerator[str, None]:
        """Yield the lines of a pod's log, without their ends, until the container ends.

        Raises:
            UnavailableError: the master was lost; a log is not resumed.
        """
        name, within, rest = await self._resolve_pod(pod), namespace or self.namespace, ""
        async with aclosing(self._api.log(name, within, container, follow=True)) as pieces:
            async for text in pieces:
                *lines, rest = (rest + text).split("\n")
                for line in lines:
                    yield line
        if rest:
            yield rest

    async def request(
        self, method: str, path: str, body: object = None, *, content_type: str = "application/json"
    ) -> Any:
        """Send a REST request to the kubeconfig's server; return parsed JSON, or else text."""
        data = b"" if body is None else json.dumps(body).encode()
        headers = {"Content-Type": content_type} if data else None
        raw = await self._rest.request(method, path, data, headers=headers)
        try:
            return json.loads(raw)
        except ValueError:
            return raw.decode(errors="replace")

    async def _write(self, obj: Object, namespace: str | None, *, create: bool) -> Object:
        kind, meta = (
            await self._find_kind_or_rediscover(lambda: self._kind_of(obj)),
            obj["metadata"],
        )
        name, within = meta.get("name"), meta.get("namespace") or namespace or self.namespace
        if name and not create:
            raw = await self._apply(kind, obj, within)
        else:
            raw = await self._api.create(kind, _encode_as_copy(obj), within)
        stored: Object = json.loads(raw)
        if kind.qualified == "customresourcedefinitions.apiextensions.k8s.io":
            stored = await self.wait(f"{kind.qualified}/{name}", "condition=Established")
            self.discovered[:] = [each for each in self.discovered if each.kind.qualified != name]
        return stored

    async def _apply(self, kind: Kind, obj: Object, namespace: str) -> bytes:
        """Apply `obj`. One from `get` must be current, unless it is a copy of another object."""
        meta = obj["metadata"]
        send = partial(self._api.apply, kind, meta["name"], manager=self._field_manager)
        if "managedFields" in meta and meta.get("uid") and meta.get("resourceVersion"):
            try:
                return await send(_encode_without(obj, "managedFields"), namespace)
            except (ConflictError, InvalidError):  # another uid gives either
                if not await self._is_copy(kind, meta, namespace):
                    raise
        return await send(_encode_as_copy(obj), namespace)

    async def _is_copy(self, kind: Kind, meta: Object, namespace: str) -> bool:
        """Tell whether the name is known to be free, or to belong to an object with another uid."""
        try:
            live = json.loads(await self._api.get(kind, meta["name"], namespace))
        except NotFoundError:
            return True
        except ForbiddenError:
            return False
        return bool(live["metadata"]["uid"] != meta["uid"])

    async def _find_kind_or_rediscover(self, find: Callable[[], Kind]) -> Kind:
        with suppress(ConfigError):
            return find()
        await self.served()
        return find()

    def _kind_of(self, obj: Object) -> Kind:
        for each in self.discovered:
            if (each.kind.api_version, each.kind.kind) == (obj["apiVersion"], obj["kind"]):
                return each.kind
        raise ConfigError(
            f'no matches for kind "{obj["kind"]}" in version "{obj["apiVersion"]}": '
            "apply its CustomResourceDefinition first"
        )

    async def _resolve_kind_and_name(self, what: str) -> tuple[Kind, str]:
        word, slash, name = what.partition("/")
        if slash and (name in ("", ".", "..") or "/" in name):
            raise ConfigError(f"cannot read {what!r}: expected TYPE or TYPE/NAME, such as pod/web")
        return await self._find_kind_or_rediscover(lambda: find_kind(word, self.discovered)), name

    async def _resolve_object(self, what: str) -> tuple[Kind, str]:
        kind, name = await self._resolve_kind_and_name(what)
        if not name:
            raise ConfigError(f"cannot read {what!r}: expected TYPE/NAME, such as pod/web")
        return kind, name

    async def _resolve_pod(self, pod: str) -> str:
        kind, name = await self._resolve_object(pod if "/" in pod else f"pod/{pod}")
        if kind.qualified != POD.qualified:
            raise ConfigError(f"cannot read the log of {pod!r}: expected NAME or pod/NAME")
        return name


def _encode_without(obj: Object, *fields: str) -> bytes:
    meta = {key: value for key, value in obj["metadata"].items() if key not in fields}
    return json.dumps({**obj, "metadata": meta}).encode()


def _encode_as_copy(obj: Object) -> bytes:
    """Encode `obj`; if `get` has returned it, without what ties it to the stored object."""
    return _encode_without(obj, *(_SET_BY_SERVER if "managedFields" in obj["metadata"] else ()))


def _with_name_selector(fields: str, name: str) -> str:
    """Return a field selector that also requires `name`, if there is one."""
    escaped = re.sub(r"[\\,=]", r"\\\g<0>", name)
    return ",".join(filter(None, (fields, name and f"metadata.name={escaped}")))
