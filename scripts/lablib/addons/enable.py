"""`scripts/lab up --enable NAME`: does on each master what `wherry up --enable NAME` does.

`lablib/addons/NAME.py` is optional. Its pods need containers; `prepare` builds their images, and
`wait` returns when they serve.
"""

from collections.abc import Iterable, Sequence
from dataclasses import replace
from importlib import import_module
from importlib.util import find_spec
from types import ModuleType

from lablib import bringup, components, saved, state
from lablib.errors import LabError
from lablib.layout import Layout
from lablib.names import Role, Runtime
from lablib.processes import Processes
from lablib.steps import Steps
from wherry.api.errors import ConfigError
from wherry.machine import addons
from wherry.machine.pki_layout import addon_identity


def choose(given: Iterable[str], nodes: int, runtime: Runtime) -> tuple[str, ...]:
    """The names in the values of `--enable`.

    Raises:
        LabError: an add-on is unknown, or cannot run in such a lab.
    """
    try:
        names = addons.parse_names(given)
    except ConfigError as error:
        raise LabError(str(error)) from error
    for name in names:
        if _modules([name]) and (not nodes or runtime is not Runtime.CRI):
            raise LabError(f"the add-on {name} needs a node that runs containers")
    return names


def enable(layout: Layout, names: Sequence[str], steps: Steps) -> Layout:
    """Switch add-ons on in a running lab; returns the layout with their processes.

    Raises:
        LabError: a step failed.
    """
    if not names:
        return layout
    for module in _modules(names):
        module.prepare(layout, steps)
    found = addons.find_addons(names)
    masters = layout.of(Role.MASTER)
    layout = replace(layout, addons=tuple(each.name for each in found if each.has_process))
    state.write(layout, state.Phase.UP)
    saved.update(layout)
    with steps.step(f"add-ons: {', '.join(names)}"):
        for host in masters:
            addons.write_manifests(components.machine(layout, host).manifests_directory, found)
        if layout.addons:  # the API servers serve the add-ons' metrics too
            for host in masters:
                Processes(layout).stop(host, "apiserver")
            bringup.launch(layout, Processes(layout), masters, "apiserver")
            bringup.wait_for_apiservers(layout, Processes(layout))
        for name in layout.addons:
            bringup.launch(layout, Processes(layout), masters, addon_identity(name))
    for module in _modules(names):
        module.wait(layout, steps)
    return layout


def _modules(names: Iterable[str]) -> list[ModuleType]:
    paths = (f"{__package__}.{name}" for name in names)
    return [import_module(path) for path in paths if find_spec(path)]
