"""`wherry dashboard` runs for long, so it must collect garbage sooner than a short command."""

import subprocess
import sys

PROGRAM = """
import sys, types, weakref
from wherry.cli.cluster_access_flags import ClusterAccessFlags
from wherry.cli.main import main

class View:
    def __init__(self):
        self.rows = [[self] for _ in range(220_000)]

async def serve(*_):
    closed = [weakref.ref(View()) for _ in range(8)]
    print(sum(view() is not None for view in closed))

sys.modules["wherry.dashboard.server"] = types.SimpleNamespace(serve=serve)
ClusterAccessFlags.load_config = lambda _: None
main()
"""


def test_dashboard_command_frees_large_reference_cycles():
    command = [sys.executable, "-c", PROGRAM, "dashboard", "--port", "0", "--no-browser"]
    assert int(subprocess.check_output(command)) <= 2
