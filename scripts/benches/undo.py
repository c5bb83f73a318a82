"""`wherry undo` of a deleted namespace, beside `kubectl apply` of the same objects.

Both are timed as whole commands, into a namespace that does not exist. The objects are ConfigMaps,
Secrets, Services and Deployments without replicas, in equal parts.
"""

import argparse
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from statistics import median

from _report import Report

from support.clients.kubectl_session import NEWEST, program
from support.clusters.hollow import first_port, lasting_cluster

KINDS = "configmaps,secrets,services,deployments"
APPLICATION = """
{apiVersion: v1, kind: ConfigMap, metadata: {name: NAME}, data: {mode: a}}
---
{apiVersion: v1, kind: Secret, metadata: {name: NAME}, stringData: {password: NAME}}
---
{apiVersion: v1, kind: Service, metadata: {name: NAME}, spec: {selector: {app: NAME}, ports: [{port: 80}]}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: NAME}
spec:
  replicas: 0
  selector: {matchLabels: {app: NAME}}
  template: {metadata: {labels: {app: NAME}}, spec: {containers: [{name: app, image: nginx}]}}
"""  # noqa: E501


def manifest(namespace: str, count: int) -> str:
    first = f"apiVersion: v1\nkind: Namespace\nmetadata: {{name: {namespace}}}\n"
    return "---".join(
        [first, *(APPLICATION.replace("NAME", f"app-{n}") for n in range(count // 4))]
    )


def timed(*command: str | Path, stdin: str = "") -> tuple[float, str]:
    began = time.perf_counter()
    done = subprocess.run(command, input=stdin, stdout=subprocess.PIPE, text=True, check=True)
    return time.perf_counter() - began, done.stdout


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--objects", type=int, default=1000)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--json", type=Path)
    given = parser.parse_args()
    report = Report("undo")
    applied = []
    undone = []
    missing = 0
    with (
        tempfile.TemporaryDirectory() as folder,
        lasting_cluster(Path(folder, "data"), first_port()) as cluster,
    ):
        access = f"--kubeconfig={cluster.kubeconfig}"
        for namespace in (f"shop-{number}" for number in range(given.rounds)):
            kubectl = (program(NEWEST), access, f"--cache-dir={folder}/cache", f"-n{namespace}")
            applied.append(
                timed(*kubectl, "apply", "-f-", stdin=manifest(namespace, given.objects))[0]
            )
            names = set(timed(*kubectl, "get", KINDS, "-oname")[1].split())
            timed(*kubectl, "delete", "namespace", namespace)
            undo = ("undo", f"namespace/{namespace}", "--yes", f"--data-dir={cluster.directory}")
            undone.append(timed(Path(sys.executable).with_name("wherry"), *undo, access)[0])
            missing += len(names - set(timed(*kubectl, "get", KINDS, "-oname")[1].split()))
            timed(*kubectl, "delete", "namespace", namespace)
    report.add(f"kubectl apply, {given.objects} objects", median(applied), "s")
    report.add("wherry undo", median(undone), "s")
    report.add("undo / apply", median(undone) / median(applied), "x", "<= 0.64")
    report.add("objects that did not come back", missing, "objects", "<= 0")
    return report.finish(given.json)


if __name__ == "__main__":
    sys.exit(main())
