"""Run a command of this machine while empty systems are up. Needs root.

    PYTHONPATH=tests:scripts .venv/bin/python -m support.systems 2 bash

The command finds each system on its PATH: `master COMMAND`, `node COMMAND` and `node-2 COMMAND` run
COMMAND there as root. `WHEEL` and `INSTALLER` are paths in the systems, `MIRROR` is their registry,
and `SHARE` is this machine's path of their /srv/share.
"""

import os
import shlex
import subprocess
import sys

from support.systems.installed import SHARE, Machines
from support.systems.system import site
from vmlib.layout import GUESTS, REGISTRY


def main(count: str, *command: str) -> int:
    with site() as here:
        machines = Machines(here)
        programs = here.layout.data / "bin"
        programs.mkdir()
        for guest in GUESTS[: int(count)]:
            enter = shlex.join(here.boot(guest).command("env", "--chdir=/root"))
            (programs / guest.name).write_text(f'#!/bin/sh\nexec {enter} "$@"\n')
            (programs / guest.name).chmod(0o755)
        variables = {
            "PATH": f"{programs}:{os.environ['PATH']}",
            "WHEEL": str(machines.wheel()),
            "INSTALLER": machines.installer(),
            "MIRROR": REGISTRY,
            "SHARE": str(machines.outside(SHARE)),
        }
        return subprocess.run(command, env=os.environ | variables, check=False).returncode


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]) if sys.argv[2:] else __doc__)
