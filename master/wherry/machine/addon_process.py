"""The process of an add-on on a master: runs `lead` of its `master.py` while it holds the Lease."""

import importlib
from dataclasses import dataclass, replace
from typing import Annotated

from wherry.client.election import LeaderElector
from wherry.machine.layout import addon_identity
from wherry.process.client import ClientFlags, default_identity
from wherry.process.command import process_command
from wherry.process.flags import with_flags
from wherry.process.run import ProcessOptions, Runtime, run


@dataclass(frozen=True, slots=True, kw_only=True)
class Flags:
    """The flags that `wherry.machine.plan` gives."""

    name: Annotated[str, "The add-on."]
    client: ClientFlags


@process_command("addon")
@with_flags(Flags)
def command(process: ProcessOptions, flags: Flags) -> None:
    """Run an add-on's controllers; 'wherry up --enable NAME' starts this on each master."""
    name = addon_identity(flags.name)
    lead = importlib.import_module(f"wherry.addons.{flags.name}.master").lead

    async def main(runtime: Runtime) -> None:
        clock, rng = runtime.clock, runtime.rng
        api = flags.client.connect(rng)
        elector = LeaderElector(api, clock, rng=rng, name=name, identity=default_identity())
        try:
            await elector.run(lambda: lead(api, clock, rng))
        finally:
            await api.close()

    run(main, replace(process, name=name))


if __name__ == "__main__":
    command()
