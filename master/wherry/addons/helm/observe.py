"""Checks the readiness of a Helm release's objects, read as the HelmChart's ServiceAccount."""

import asyncio
from urllib.parse import quote

import orjson

from wherry.addons.helm import readiness
from wherry.addons.helm.account import Account
from wherry.addons.helm.release import Member, Record
from wherry.api import kinds
from wherry.api.errors import StatusError
from wherry.api.kinds import Kind


async def problems(account: Account, record: Record, *, only_workloads: bool) -> list[str]:
    """Return a sentence for each object of the revision that is not ready."""
    found = []
    # Megabytes of YAML must not delay the renewal of the Lease.
    for each in await asyncio.to_thread(record.objects):
        judged = readiness.is_judged(each.api_version, each.kind, only_workloads=only_workloads)
        if judged and (problem := await _problem(account, each)):
            found.append(f"{each} {problem}")
    return found


async def _problem(account: Account, member: Member) -> str:
    kind = readiness.built_in(member.api_version, member.kind)
    if kind is not None:
        return readiness.problem(kind, await account.find(kind, member.namespace, member.name))
    try:
        if (kind := await _discover(account, member.api_version, member.kind)) is None:
            return f"cannot be read: {member.api_version} does not serve its kind"
        return readiness.problem(kind, await account.find(kind, member.namespace, member.name))
    except StatusError as error:  # its conversion webhook or its own API server may be down
        return f"cannot be read: {error}"


async def running_hook(account: Account, record: Record) -> str:
    """Return a Job or pod that helm has started as a hook and that has not ended; "" if none."""
    for each in await asyncio.to_thread(record.started_hooks):
        kind = readiness.built_in(each.api_version, each.kind)
        if kind is not None and kind in (kinds.JOB, kinds.POD):
            obj = await account.find(kind, each.namespace, each.name)
            if readiness.still_runs(kind, obj):
                return str(each)
    return ""


async def _discover(account: Account, api_version: str, name: str) -> Kind | None:
    group, _, version = (quote(part, safe="") for part in api_version.partition("/"))
    served = orjson.loads(await account.api.request("GET", f"/apis/{group}/{version}"))
    for entry in served.get("resources") or ():
        if entry.get("kind") == name and "/" not in entry["name"]:
            return Kind(group, version, name, entry["name"], entry.get("namespaced", False))
    return None
