"""The plan of `wherry install --rollback`."""

from dataclasses import replace
from pathlib import Path

from wherry.machine.install.facts import InstalledRelease
from wherry.machine.step_back.consequences import StepBackPlan, plan_step_back
from wherry.machine.step_back.current_state import read_installed_flags, read_machine, read_objects
from wherry.machine.step_back.plan_inputs import ClusterState, StoreState


def plan_rollback(directory: Path, older: InstalledRelease) -> StepBackPlan:
    """Return what ends if the release `older` runs on `directory`; the objects stay as they are."""
    machine, keys = read_machine(directory)
    store = replace(read_objects(directory, [keys.encryption]) or StoreState(), source="")
    present = ClusterState(store=store, flags=read_installed_flags(directory) or machine.flags)
    return plan_step_back(present, replace(present, release=older))
