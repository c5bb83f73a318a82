"""The operator against a real API server, with real controllers behind it."""

import sys
from pathlib import Path

from wherry.testing import Cluster

OPERATOR = [sys.executable, "-m", "kopf", "run", "-A", Path(__file__).with_name("budgets.py")]
WEB = """
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 3
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec: {containers: [{name: web, image: nginx}]}
"""


def test_a_deployment_gets_a_budget_and_takes_it_along(wherry_cluster: Cluster) -> None:
    """The pods become Ready on hollow nodes, and the disruption controller counts them."""
    wherry_cluster.run(OPERATOR)
    wherry_cluster.apply(WEB)
    wherry_cluster.wait("pdb/web", lambda budget: budget["status"]["disruptionsAllowed"] == 1)

    wherry_cluster.delete("deployment/web")
    wherry_cluster.wait("pdb/web", "delete")  # by the garbage collector
