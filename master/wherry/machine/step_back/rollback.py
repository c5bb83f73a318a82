"""The plan of `wherry install --rollback`, and the part of a fence that an older release enforces."""

import asyncio
import re
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Final

import orjson

from wherry.api import kinds
from wherry.api.errors import ForbiddenError, NotFoundError, WherryError
from wherry.api.objects import fence
from wherry.client.kubeconfig import load
from wherry.client.rest import RestApi
from wherry.machine.datastore.startup_store_check import has_store
from wherry.machine.install.facts import InstalledRelease
from wherry.machine.masters.address_files import read_masters
from wherry.machine.step_back.consequences import (
    ENFORCE,
    PlanEffect,
    PlanTopic,
    StepBackPlan,
    plan_step_back,
)
from wherry.machine.step_back.current_state import read_installed_flags, read_machine, read_objects
from wherry.machine.step_back.plan_inputs import ClusterState, StoreState

_PROBE: Final = {
    "apiVersion": "v1",
    "kind": "Pod",
    "metadata": {"generateName": "probe-"},
    "spec": {"hostPID": True, "containers": [{"name": "probe", "image": "probe"}]},
}


def plan_rollback(directory: Path, older: InstalledRelease) -> StepBackPlan:
    """Return what ends if the release `older` runs on `directory`."""
    machine, key_file = read_machine(directory)
    flags = read_installed_flags(directory) or machine.flags or {}
    is_master = has_store(directory)
    present = ClusterState(
        store=read_objects(directory, [key_file.encryption]) if is_master else StoreState(),
        # `cluster.yaml` still names etcd if the owner has removed the flags.
        flags={**flags, **read_masters(directory).datastore.flags},
        retired=machine.retired,
    )
    return plan_step_back(present, replace(present, release=older))


def pin_pod_security_labels(
    directory: Path, plan: StepBackPlan, say: Callable[[str], None]
) -> None:
    """Give each namespace whose fence ends the label of the Pod Security level that it has now.

    A broken API server may be the reason for the rollback, so a failure is only reported.
    """
    names = plan.affected_names(PlanEffect.PROTECTION_ENDS, PlanTopic.FENCE)

    async def label_namespaces() -> None:
        async with RestApi(load(directory / "admin.kubeconfig")) as api:
            for name in names:
                with suppress(NotFoundError):
                    level = await _label_namespace(api, name)
                    say(f"namespace {name} keeps its quota, and {ENFORCE}={level}")

    if not names:
        return
    try:
        asyncio.run(label_namespaces())
    except (WherryError, OSError) as error:
        say(
            f"warning: fenced namespaces will admit privileged pods ({error}). After the rollback, "
            f"run: kubectl label namespace -l {fence.LABEL}=true {ENFORCE}=baseline"
        )


async def _label_namespace(api: RestApi, name: str) -> str:
    """Set the label and return its level.

    A label overrides the cluster's default, which may be `restricted`. The refusal of a dry run
    tells which level holds.
    """
    labels = orjson.loads(await api.get(kinds.NAMESPACE, name))["metadata"].get("labels", {})
    level = "restricted" if labels.get(ENFORCE) == "restricted" else "baseline"
    try:
        await api.request("POST", f"{kinds.POD.path(name)}?dryRun=All", orjson.dumps(_PROBE))
    except ForbiddenError as error:
        if found := re.search(r'violates PodSecurity "(\w+):', str(error)):
            level = found[1]
    await api.patch(kinds.NAMESPACE, name, orjson.dumps({"metadata": {"labels": {ENFORCE: level}}}))
    return level
