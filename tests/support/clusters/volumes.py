"""`wherry volume` on a lab, and a workload that writes to its claims."""

import json
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from lablib import state
from lablib.kubectl import debian_build
from support.clusters.lab import Kubectl, Lab, call
from support.waiting import until

COUNT = """trap exit TERM
while :; do
  n=$(( $(cat /0/count 2>/dev/null | wc -l) + 1 ))
  echo $n $HOSTNAME >> /0/count
  sleep 1 & wait
done"""
"""Appends numbered lines with its pod's name to a file of the first claim."""


@dataclass(frozen=True)
class Volumes:
    """One namespace of a lab."""

    lab: Lab
    namespace: str

    @property
    def kubectl(self) -> Kubectl:
        return Kubectl(debian_build(), self.lab.kubeconfig, self.namespace)

    def command(self, verb: str | Path, *arguments: str | Path) -> list[str]:
        flags = ["--kubeconfig", self.lab.kubeconfig, "-n", self.namespace]
        return [
            sys.executable,
            "-m",
            "wherry.cli",
            "volume",
            str(verb),
            *flags,
            *map(str, arguments),
        ]

    def __call__(self, *arguments: str | Path, code: int = 0) -> str:
        done = call(self.command(*arguments), timeout_s=1200)
        assert done.returncode == code, f"{arguments}:\n{done.stdout}{done.stderr}"
        return done.stderr + done.stdout

    def start(self, *arguments: str | Path) -> subprocess.Popen[str]:
        command = self.command(*arguments)
        return subprocess.Popen(
            command, text=True, stdout=subprocess.PIPE, stderr=subprocess.STDOUT
        )

    def storage(self, node: str) -> Path:
        layout = state.running(self.lab.name)
        return layout.data_of(layout.host(node)) / "agent/storage"

    def volume(self, claim: str) -> Any:
        return self.kubectl.json("pv", self.kubectl.json("pvc", claim)["spec"]["volumeName"])

    def directory(self, claim: str) -> Path:
        return Path(self.volume(claim)["spec"]["local"]["path"])

    def deploy(self, name: str, *claims: str, **more: Any) -> None:
        mounts = [{"name": claim, "mountPath": f"/{n}"} for n, claim in enumerate(claims)]
        container = {"name": "c", "image": "busybox", "command": ["sh", "-c", COUNT]}
        spec = {
            "containers": [container | {"volumeMounts": mounts, "imagePullPolicy": "IfNotPresent"}],
            "volumes": [{"name": c, "persistentVolumeClaim": {"claimName": c}} for c in claims],
            **more,
        }
        template = {"metadata": {"labels": {"app": name}}, "spec": spec}
        body = {
            "apiVersion": "apps/v1",
            "kind": "Deployment",
            "metadata": {"name": name},
            "spec": {"selector": {"matchLabels": {"app": name}}, "template": template},
        }
        self.kubectl("create", "-f", "-", stdin=json.dumps(body))

    def running(self, name: str) -> dict[str, Any]:
        """Wait until the Deployment has one pod, which runs; return that."""

        def pod() -> dict[str, Any] | None:
            match self.kubectl.json("pods", "-l", f"app={name}")["items"]:
                case [only] if only["status"]["phase"] == "Running":
                    return None if "deletionTimestamp" in only["metadata"] else only
            return None

        return until(pod, f"a running pod of {name}", timeout_s=300)
