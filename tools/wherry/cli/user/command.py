"""`wherry user`: gives a person a namespace and a kubeconfig, and takes the access away again.

A user is a ServiceAccount in the namespace `wherry-users`, a Secret with its token, and a
RoleBinding in each of the user's namespaces. The account lies outside those, because whoever may
edit a namespace can act as all of its accounts. Each step can be repeated, so an interrupted
command is run again.
"""

import asyncio
import base64
import re
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Annotated, Final, Literal

import click
import orjson

from wherry.api import Json, kinds
from wherry.api.duration import DAY_S
from wherry.api.errors import (
    AlreadyExistsError,
    ConfigError,
    ConflictError,
    ForbiddenError,
    NotFoundError,
    UnauthorizedError,
)
from wherry.api.kinds import Kind
from wherry.api.objects import fence
from wherry.api.times import format_time
from wherry.api.yaml_text import encode_all
from wherry.cli.cluster_access_flags import ClusterAccessFlags
from wherry.cli.secret_output import echo_secret
from wherry.cli.shared_flags import print_table
from wherry.cli.user.fence_obstacles import KINDS, fence_obstacles
from wherry.client.clock import SystemClock
from wherry.client.credentials import StaticCredentials, read_pem
from wherry.client.kubeconfig import ClientConfig
from wherry.client.rest import RestApi
from wherry.explain.answer import printable_line
from wherry.process.flags import Argument, Flag, Group, Output
from wherry.process.text_table import format_columns

_GIVEN: Final = "wherry.io/edited-namespaces"
"""The account's annotation with each namespace that the user was ever allowed to change."""
_TOKEN: Final = "kubernetes.io/service-account-token"  # noqa: S105  # a type of Secret
_NAME: Final = re.compile(r"[a-z0-9]([a-z0-9.-]{0,61}[a-z0-9])?")
_NAMESPACE: Final = re.compile(r"[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?")
_ACCESS_S: Final = 365 * DAY_S
_WAIT_S: Final = 120.0
_LAG_S: Final = 5.0
"""A token that gets 401 for so long is dead, and not just unknown to an API server's cache."""
_POLL_S: Final = 0.2
_OBSTACLES_SHOWN: Final = 20


def _validate_name(_context: click.Context, parameter: click.Parameter, text: str) -> str:
    if parameter.name == "name" and (not _NAME.fullmatch(text) or text == "default"):
        raise click.BadParameter(
            "use up to 63 lower-case letters, digits, - and ., but not default"
        )
    if parameter.name == "namespace" and not _NAMESPACE.fullmatch(text):
        raise click.BadParameter("use up to 63 lower-case letters, digits and -")
    if parameter.name == "namespace" and text == fence.USERS:
        raise click.BadParameter(f"{text} holds the tokens of all users")
    return text


def _validate_server_url(_context: click.Context, _parameter: click.Parameter, text: str) -> str:
    if text and not re.fullmatch(r"https://[^\s/]+\S*", text):
        raise click.BadParameter("expected https://HOST:PORT")
    return text


@click.group("user", cls=Group)
def command() -> None:
    """Give people access to namespaces, and end it."""


@command.command("add")
def add(
    *,
    name: Annotated[str, Argument(callback=_validate_name)],
    namespace: Annotated[
        str,
        "The user's namespace. It is created if it does not exist, and fenced.",
        Flag("--namespace", "-n", callback=_validate_name),
    ],
    role: Annotated[
        Literal["view", "edit", "admin"], "The ClusterRole that the user gets in that namespace."
    ] = "edit",
    server: Annotated[
        str,
        "The URL at which the user reaches the API.  [default: that of your kubeconfig]",
        Flag(callback=_validate_server_url),
    ] = "",
    unfenced: Annotated[
        bool, "Do not fence the namespace. With edit or admin, the user can take over every node."
    ] = False,
    access: ClusterAccessFlags,
) -> None:
    """Give NAME a role in a namespace, and print the user's kubeconfig.

    The access lasts a year. For a user who exists, it adds the namespace or changes the role, and
    prints the same token. A token that no longer works is replaced.
    """
    config = access.load_config()
    token = asyncio.run(_add_user(config, name, namespace, role, unfenced=unfenced))
    echo_secret(_format_kubeconfig(config, server, name, namespace, token), nl=False)
    if not server and re.match(r"https://(127\.|localhost|\[::1\])", config.server):
        _print_note(f"{config.server} works only on this machine; --server names another address")


@command.command("renew")
def renew(
    *, name: Annotated[str, Argument(callback=_validate_name)], access: ClusterAccessFlags
) -> None:
    """Let the access of NAME last a year from now, also if it has ended.

    The user's kubeconfig stays the same.
    """
    click.echo(access.run_with_api(lambda api: _renew_user(api, name)))


@command.command("list")
def list_users(*, output: Output = "text", access: ClusterAccessFlags) -> None:
    """Show each user's namespaces and roles, also those from bindings that others made."""
    rows = access.run_with_api(_user_table_rows)
    if not rows and output == "text":
        _print_note("There are no users: 'wherry user add' creates one")
        return
    print_table(
        [("USER", "NAMESPACE", "ROLE", "FENCED", "BINDING", "EXPIRES"), *rows], output, gap=2
    )


@command.command("remove")
def remove(
    *, name: Annotated[str, Argument(callback=_validate_name)], access: ClusterAccessFlags
) -> None:
    """End the token of NAME on all masters, and name the access that the user may have kept.

    The user's namespaces and their pods stay.
    """
    left = access.run_with_api(lambda api: _remove_user(api, name))
    click.echo(f"user {name} removed")
    if left:
        click.echo(f"{name} could have made or copied these. Delete what you do not recognise:")
        click.echo("\n".join(f"  {line}" for line in format_columns(left)))


def _print_note(text: str) -> None:
    click.echo(text, err=True)


async def _add_user(
    config: ClientConfig, name: str, namespace: str, role: str, *, unfenced: bool
) -> str:
    """Create what is missing of the user, and return the token once the API server accepts it."""
    async with RestApi(config) as api:
        await _create_if_missing(api, kinds.NAMESPACE, {"metadata": {"name": fence.USERS}})
        account = await _get_or_empty(api, kinds.SERVICE_ACCOUNT, name, fence.USERS)
        trusted_in = fence.unfenced_namespaces(account.get("metadata", {}).get("annotations", {}))
        if unfenced:
            trusted_in.add(namespace)
        is_trusted = namespace in trusted_in
        if await _ensure_namespace(api, namespace, fence_if_new=not is_trusted):
            await _wait_for_quota(api, namespace)
            trusted_in.discard(namespace)  # the choice must not outlast a fence that came later
        elif role != "view" and not is_trusted:
            await _fence_existing(api, namespace)
        await _ensure_service_account(api, name, namespace if role != "view" else "", trusted_in)
        await _ensure_role_binding(api, name, namespace, role)
        return await _wait_for_token(api, config, name, namespace)


async def _wait_for_token(api: RestApi, config: ClientConfig, name: str, namespace: str) -> str:
    """Return a token that the API server accepts; a restore may have left one of a retired key."""
    await _poll_until_answer(
        lambda: _ensure_token_secret(api, name), "the controller manager created no token"
    )
    now = asyncio.get_running_loop().time
    first = await _get_or_empty(api, kinds.SECRET, name, fence.USERS)
    dead_at = now() + _LAG_S

    async def try_token() -> str:
        if not (token := await _ensure_token_secret(api, name)):
            return ""
        own = replace(config, credentials=StaticCredentials(token=token), headers=())
        try:
            async with RestApi(own) as as_user:
                await as_user.list(kinds.POD, namespace, limit=1)
        except ForbiddenError:  # this server's caches may lag
            return ""
        except UnauthorizedError:
            if now() > dead_at:
                with suppress(ConflictError):  # it is replaced already
                    await _delete_if_exists(api, kinds.SECRET, first)
            return ""
        return token

    return await _poll_until_answer(try_token, "the API server does not accept the token")


async def _ensure_namespace(api: RestApi, namespace: str, *, fence_if_new: bool) -> bool:
    """Create the namespace if it is missing; return whether it is fenced."""
    new = {"metadata": {"name": namespace, "labels": {fence.LABEL: "true"} if fence_if_new else {}}}
    if await _create_if_missing(api, kinds.NAMESPACE, new):
        _print_note(f"namespace {namespace} created{' and fenced' if fence_if_new else ''}")
    meta = (await _get_or_empty(api, kinds.NAMESPACE, namespace)).get("metadata", {})
    if meta.get("deletionTimestamp"):
        raise ConfigError(f"namespace {namespace} is being deleted: try again when it is gone")
    return fence.is_fenced(meta.get("labels", {}))


async def _fence_existing(api: RestApi, namespace: str) -> None:
    """Fence a namespace that is in use.

    Raises:
        ConfigError: something in it does not fit a fence; nothing was changed.
    """
    objects = {kind: await _list_objects(api, kind, namespace) for kind in KINDS}
    bindings = await _list_all_bindings(api)
    if obstacles := fence_obstacles(namespace, objects, bindings, SystemClock().now()):
        lines = [f"  {printable_line(each)}\n" for each in obstacles[:_OBSTACLES_SHOWN]]
        if more := len(obstacles) - len(lines):
            lines.append(f"  and {more} more\n")
        raise ConfigError(
            f"namespace {namespace} does not fit a fence, without which its users can take over "
            f"every node:\n{''.join(lines)}Choose another namespace, or give --unfenced if you "
            "trust this user with the whole cluster"
        )
    label = {"metadata": {"labels": {fence.LABEL: "true"}}}
    await api.patch(kinds.NAMESPACE, namespace, orjson.dumps(label))
    _print_note(f"namespace {namespace} fenced: 'wherry docs users' has its limits")
    await _wait_for_quota(api, namespace)


async def _wait_for_quota(api: RestApi, namespace: str) -> None:
    async def poll_quota_status() -> str:
        quota = await _get_or_empty(api, kinds.RESOURCE_QUOTA, fence.LIMITS, namespace)
        return "counted" if "status" in quota and "used" in quota["status"] else ""

    await _poll_until_answer(
        poll_quota_status, f"the controller manager created no quota in namespace {namespace}"
    )


async def _ensure_service_account(
    api: RestApi, name: str, edited: str, trusted_in: set[str]
) -> None:
    end = _new_access_end()
    new = _user_object_metadata(name, name) | {"annotations": {fence.EXPIRES: end}}
    await _create_if_missing(api, kinds.SERVICE_ACCOUNT, {"metadata": new}, fence.USERS)
    account = await _get_or_empty(api, kinds.SERVICE_ACCOUNT, name, fence.USERS)
    given = ",".join(sorted({*_granted_namespaces(account), edited} - {""}))
    annotations = {_GIVEN: given, fence.UNFENCED: ",".join(sorted(trusted_in)) or None}
    if _access_end(account) is not None:  # the users of release 0.6.0 and earlier keep theirs
        annotations[fence.EXPIRES] = end
    meta = {"labels": {fence.USER_LABEL: name}, "annotations": annotations}
    await api.patch(kinds.SERVICE_ACCOUNT, name, orjson.dumps({"metadata": meta}), fence.USERS)


async def _renew_user(api: RestApi, name: str) -> str:
    """Move the end of the user's access; return the sentence that says so."""
    account = await _get_or_empty(api, kinds.SERVICE_ACCOUNT, name, fence.USERS)
    if not account:
        raise ConfigError(f"there is no user {name}: 'wherry user list' shows the users")
    if _access_end(account) is None:
        return f"the access of user {name} does not expire"
    end = _new_access_end()
    patch = {"metadata": {"annotations": {fence.EXPIRES: end}}}
    await api.patch(kinds.SERVICE_ACCOUNT, name, orjson.dumps(patch), fence.USERS)
    return f"the access of user {name} lasts until {end}"


def _new_access_end() -> str:
    return format_time(SystemClock().now() + _ACCESS_S)


def _access_end(account: Json) -> float | None:
    return fence.access_end(account["metadata"].get("annotations", {}))


async def _ensure_role_binding(api: RestApi, name: str, namespace: str, role: str) -> None:
    binding = {
        "metadata": _user_object_metadata(f"wherry-user-{name}", name),
        "roleRef": {"apiGroup": kinds.ROLE.group, "kind": "ClusterRole", "name": role},
        "subjects": [{"kind": "ServiceAccount", "name": name, "namespace": fence.USERS}],
    }
    actual = await _get_or_empty(api, kinds.ROLE_BINDING, f"wherry-user-{name}", namespace)
    if actual and any(actual.get(field) != binding[field] for field in ("roleRef", "subjects")):
        await _delete_if_exists(api, kinds.ROLE_BINDING, actual)  # a roleRef cannot be changed
    await _create_if_missing(api, kinds.ROLE_BINDING, binding, namespace)


async def _ensure_token_secret(api: RestApi, name: str) -> str:
    """Create the user's Secret if it is missing; return its token, "" until it has one."""
    meta = _user_object_metadata(name, name) | {
        "annotations": {"kubernetes.io/service-account.name": name}
    }
    await _create_if_missing(api, kinds.SECRET, {"metadata": meta, "type": _TOKEN}, fence.USERS)
    secret = await _get_or_empty(api, kinds.SECRET, name, fence.USERS)
    return base64.b64decode(secret.get("data", {}).get("token", "")).decode()


def _format_kubeconfig(
    config: ClientConfig, server: str, name: str, namespace: str, token: str
) -> str:
    cluster: Json = {"server": server or config.server}
    if config.insecure:
        cluster["insecure-skip-tls-verify"] = True
    elif ca := read_pem(config.ca):
        cluster["certificate-authority-data"] = base64.b64encode(ca).decode()
    if config.server_name and not server:
        cluster["tls-server-name"] = config.server_name
    own = f"{name}@wherry"
    context = {"cluster": own, "user": own, "namespace": namespace}
    document = {
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": own, "cluster": cluster}],
        "users": [{"name": own, "user": {"token": token}}],
        "contexts": [{"name": own, "context": context}],
        "current-context": own,
    }
    return encode_all([document])


async def _user_table_rows(api: RestApi) -> list[tuple[str, ...]]:
    accounts = await _list_objects(api, kinds.SERVICE_ACCOUNT, fence.USERS, labels=fence.USER_LABEL)
    bindings = await _list_all_bindings(api)
    fenced = await _list_objects(api, kinds.NAMESPACE, labels=f"{fence.LABEL}=true")
    is_fenced = {each["metadata"]["name"] for each in fenced}
    rows: list[tuple[str, ...]] = []
    for account in accounts:
        name = account["metadata"]["name"]
        end = _access_end(account)
        expires = "never" if end is None else format_time(end).partition("T")[0]
        own = [each for each in bindings if _binding_names_user(each, name)]
        for binding in own:
            meta = binding["metadata"]
            role = printable_line(binding["roleRef"]["name"])
            namespace = meta.get("namespace", "(all)")
            fence_state = "yes" if namespace in is_fenced else "no"
            rows.append((name, namespace, role, fence_state, printable_line(meta["name"]), expires))
        if not own:
            rows.append((name, "(none)", "", "", "", expires))
    return rows


async def _remove_user(api: RestApi, name: str) -> list[tuple[str, str]]:
    """Delete the user's objects; return each thing that may be left, with what it allows."""
    account = await _get_or_empty(api, kinds.SERVICE_ACCOUNT, name, fence.USERS)
    own = [each for each in await _list_all_bindings(api) if _binding_names_user(each, name)]
    if not account and not own:
        raise ConfigError(f"there is no user {name}: 'wherry user list' shows the users")
    await _delete_if_exists(
        api, kinds.SECRET, await _get_or_empty(api, kinds.SECRET, name, fence.USERS)
    )
    await _delete_if_exists(api, kinds.SERVICE_ACCOUNT, account)
    for binding in own:
        if (
            binding["metadata"]["name"] == f"wherry-user-{name}"
            and binding["kind"] == "RoleBinding"
        ):
            await _delete_if_exists(api, kinds.ROLE_BINDING, binding)
    writing = (each["metadata"] for each in own if each["roleRef"]["name"] != "view")
    namespaces = {
        *_granted_namespaces(account),
        *(meta.get("namespace", "") for meta in writing),
    } - {""}
    left = list(_remaining_bindings(await _list_all_bindings(api), name, namespaces))
    for namespace in sorted(namespaces):
        secrets = await _list_objects(api, kinds.SECRET, namespace, fields=f"type={_TOKEN}")
        accounts = await _list_objects(api, kinds.SERVICE_ACCOUNT, namespace)
        left += [
            (_kubectl_delete_arguments(each), "a token that never expires") for each in secrets
        ]
        left += [
            (_kubectl_delete_arguments(each), "its tokens last until it is deleted")
            for each in accounts
        ]
    return left


def _remaining_bindings(
    bindings: Sequence[Json], name: str, namespaces: set[str]
) -> Iterator[tuple[str, str]]:
    for binding in bindings:
        meta = binding["metadata"]
        role = printable_line(binding["roleRef"]["name"])
        if _binding_names_user(binding, name):
            yield _kubectl_delete_arguments(binding), f"would give {role} to a new user {name}"
        elif meta.get("namespace") in namespaces:
            subjects = (f"{each['kind']} {each['name']}" for each in binding.get("subjects", ()))
            yield (
                _kubectl_delete_arguments(binding),
                f"gives {role} to {printable_line(', '.join(subjects)) or 'nobody'}",
            )


def _binding_names_user(binding: Json, name: str) -> bool:
    """Tell whether the user is a subject of a binding, as an account or by its user name."""
    return any(
        (each["kind"], each.get("namespace"), each["name"]) == ("ServiceAccount", fence.USERS, name)
        or (each["kind"], each["name"]) == ("User", f"system:serviceaccount:{fence.USERS}:{name}")
        for each in binding.get("subjects", ())
    )


def _kubectl_delete_arguments(obj: Json) -> str:
    """Return an object as the arguments of `kubectl delete`."""
    meta = obj["metadata"]
    where = f" -n {meta['namespace']}" if "namespace" in meta else ""
    return printable_line(f"{obj['kind'].lower()}/{meta['name']}{where}")


def _granted_namespaces(account: Json) -> list[str]:
    text: str = account.get("metadata", {}).get("annotations", {}).get(_GIVEN, "")
    return text.split(",")


def _user_object_metadata(name: str, user: str) -> Json:
    return {"name": name, "labels": {fence.USER_LABEL: user}}


async def _list_all_bindings(api: RestApi) -> list[Json]:
    return [
        *await _list_objects(api, kinds.ROLE_BINDING),
        *await _list_objects(api, kinds.CLUSTER_ROLE_BINDING),
    ]


async def _list_objects(
    api: RestApi, kind: Kind, namespace: str = "", *, labels: str = "", fields: str = ""
) -> list[Json]:
    found = await api.list(kind, namespace, labels=labels, fields=fields)
    return [{"kind": kind.kind, **orjson.loads(raw)} for raw in found.items]


async def _get_or_empty(api: RestApi, kind: Kind, name: str, namespace: str = "") -> Json:
    """Return an object; {} if it does not exist."""
    try:
        found: Json = orjson.loads(await api.get(kind, name, namespace))
    except NotFoundError:
        return {}
    return found


async def _create_if_missing(api: RestApi, kind: Kind, obj: Json, namespace: str = "") -> bool:
    """Create an object; return False if one of its name exists."""
    body = {"apiVersion": kind.api_version, "kind": kind.kind, **obj}
    try:
        await api.create(kind, orjson.dumps(body), namespace)
    except AlreadyExistsError:
        return False
    return True


async def _delete_if_exists(api: RestApi, kind: Kind, obj: Json) -> None:
    if meta := obj.get("metadata"):
        with suppress(NotFoundError):
            await api.delete(kind, meta["name"], meta["namespace"], uid=meta["uid"])


async def _poll_until_answer(ask: Callable[[], Awaitable[str]], failure: str) -> str:
    try:
        async with asyncio.timeout(_WAIT_S):
            while not (answer := await ask()):  # noqa: ASYNC110  # it asks a server
                await asyncio.sleep(_POLL_S)
            return answer
    except TimeoutError:
        raise ConfigError(
            f"{failure} in {_WAIT_S:g} s: see 'wherry status', then run this command again"
        ) from None
