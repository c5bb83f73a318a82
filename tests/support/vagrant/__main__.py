"""Run a command in a new clone, on a host where `vagrant up` needs no internet. Needs root.

    PYTHONPATH=tests:scripts .venv/bin/python -m support.vagrant docker bash

The host has Debian's `docker` or `libvirt`, or the tests' provider of empty `systems`. The command
runs in the guests' network, so kubectl reaches them. Clone and guests end with it.
"""

import signal
import subprocess
import sys
from pathlib import Path

from support.vagrant.host import clone, systems_host
from support.vagrant.real_providers import add_box, real_host


def main(provider: str, *command: str) -> int:
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with systems_host() if provider == "systems" else real_host(provider) as host:
        project = Path(host.env["HOME"], "wherry")
        clone(project)
        if provider == "libvirt":
            add_box(project)
        return subprocess.run(host.command(project, *command), env=host.env).returncode


if __name__ == "__main__":
    is_valid = len(sys.argv) > 2 and sys.argv[1] in ("docker", "libvirt", "systems")
    sys.exit(main(*sys.argv[1:]) if is_valid else __doc__)
