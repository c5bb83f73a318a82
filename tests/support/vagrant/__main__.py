"""Run a command in a new clone, in which `vagrant up` boots empty systems. Needs root.

    PYTHONPATH=tests:scripts .venv/bin/python -m support.vagrant bash

The command runs in the guests' network, so kubectl reaches them. Clone and guests end with it.
"""

import subprocess
import sys
from pathlib import Path

from support.vagrant.host import clone, systems_host


def main(*command: str) -> int:
    with systems_host() as host:
        project = Path(host.env["HOME"], "wherry")
        clone(project)
        return subprocess.run([*host.enter, *command], cwd=project, env=host.env).returncode


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]) if sys.argv[1:] else __doc__)
