"""The programs of docs/client.md."""

import os
import re
import subprocess
import sys
from contextlib import contextmanager

from support import ROOT
from support.clusters.kit import deployment

*EXAMPLES, CONTROLLER = re.findall(
    r"(?s)```python\n(.*?)```", (ROOT / "docs/client.md").read_text()
)


@contextmanager
def running_controller(kubeconfig):
    """Run the page's controller, which must last until SIGTERM and then exit with 0."""
    env = os.environ | {"KUBECONFIG": str(kubeconfig)}
    with subprocess.Popen([sys.executable, "-c", CONTROLLER], env=env) as process:
        try:
            yield
            assert process.poll() is None
            process.terminate()
            assert process.wait(120) == 0
        finally:
            process.kill()


def check_convergence(cluster, name):
    """A new Deployment gets its budget, which comes back after a deletion."""
    [owner] = cluster.apply(deployment(name, 0))
    cluster.delete(cluster.wait(f"pdb/{name}", timeout=240))
    [reference] = cluster.wait(f"pdb/{name}", timeout=240)["metadata"]["ownerReferences"]
    assert reference["uid"] == owner["metadata"]["uid"]
