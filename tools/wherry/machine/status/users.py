"""The rows of `wherry status` for users whose access ends, or who could take over a node."""

from collections.abc import Sequence
from pathlib import Path
from typing import Final

import orjson

from wherry.api import Json, kinds
from wherry.api.duration import DAY_S
from wherry.api.errors import WherryError
from wherry.api.objects import fence
from wherry.api.times import format_time
from wherry.client.api import Api
from wherry.client.clock import SystemClock
from wherry.machine.shared.settings_config_map import call_api_server
from wherry.machine.status.rows import Severity, StatusRow

_WRITING_ROLES: Final = ("edit", "admin", "cluster-admin")
_WARN_S: Final = 30 * DAY_S


async def fetch_user_rows(directory: Path, server: str) -> list[StatusRow]:
    """Ask the API server `HOST:PORT`; if it does not answer, another row reports that."""

    async def read_rows(api: Api) -> list[StatusRow]:
        accounts = await api.list(kinds.SERVICE_ACCOUNT, fence.USERS, labels=fence.USER_LABEL)
        if not accounts.items:
            return []
        bindings = await api.list(kinds.ROLE_BINDING)
        namespaces = await api.list(kinds.NAMESPACE)
        users = [orjson.loads(raw) for raw in accounts.items]
        return expiring_user_rows(users, SystemClock().now()) + unfenced_user_rows(
            users,
            [orjson.loads(raw) for raw in bindings.items],
            [orjson.loads(raw) for raw in namespaces.items],
        )

    try:
        return await call_api_server(directory, server, read_rows)
    except WherryError:
        return []


def expiring_user_rows(accounts: Sequence[Json], now: float) -> list[StatusRow]:
    """Name each user whose access ends within 30 days, or has ended."""
    rows = []
    for meta in (each["metadata"] for each in accounts):
        end = fence.access_end(meta.get("annotations", {}))
        if end is not None and end - now <= _WARN_S:
            user = meta["name"]
            day = format_time(end).partition("T")[0]
            text = (
                f"the access of {user} {'ends' if end > now else 'ended'} on {day}: run 'wherry "
                f"user renew {user}' for another year, or 'wherry user remove {user}', which "
                "also lists the accounts whose tokens the user may still have"
            )
            rows.append(StatusRow("users", Severity.WARNING, text))
    return rows


def unfenced_user_rows(
    accounts: Sequence[Json], bindings: Sequence[Json], namespaces: Sequence[Json]
) -> list[StatusRow]:
    """Name each user who may edit a namespace that has no fence, unless `--unfenced` chose that."""
    fenced = {
        each["metadata"]["name"]
        for each in namespaces
        if fence.is_fenced(each["metadata"].get("labels", {}))
    }
    trusted_in = {
        each["metadata"]["name"]: fence.unfenced_namespaces(each["metadata"].get("annotations", {}))
        for each in accounts
    }
    rows = []
    for binding in bindings:
        namespace = binding["metadata"]["namespace"]
        role = binding["roleRef"]
        if (
            namespace in fenced
            or role["kind"] != "ClusterRole"
            or role["name"] not in _WRITING_ROLES
        ):
            continue
        for subject in binding.get("subjects", ()):
            user = subject["name"]
            is_account = (subject["kind"], subject.get("namespace")) == (
                "ServiceAccount",
                fence.USERS,
            )
            if is_account and user in trusted_in and namespace not in trusted_in[user]:
                rows.append(_row(user, namespace, role["name"]))
    return rows


def _row(user: str, namespace: str, role: str) -> StatusRow:
    flag = "--role edit" if role == "edit" else "--role admin"
    return StatusRow(
        "users",
        Severity.CRITICAL,
        f"{user} can take over every node, because namespace {namespace} is not fenced: run "
        f"'wherry user add {user} --namespace {namespace} {flag}' to fence it, or add --unfenced "
        f"if you trust {user} with the whole cluster",
    )
