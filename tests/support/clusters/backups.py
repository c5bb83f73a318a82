"""The add-on `backup` in a lab, with a directory of the machine as the share of all its hosts."""

import contextlib
import json
import os
import re
import secrets
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import yaml
from rich.console import Console

from lablib import components, state
from lablib.addons.enable import enable
from lablib.images import restic
from lablib.kubectl import debian_build
from lablib.names import Role
from lablib.steps import Steps
from support.clusters.lab import Kubectl, Lab, call
from support.waiting import until
from wherry.machine.addons import write_manifests

WHERRY = Path(sys.executable).with_name("wherry")
SUMS = (
    "cd /data && stat -c '%a %u' . && find . ! -type d | sort | xargs stat -c '%N %a %u %h' && cat "
    "*"
)
FILL = (
    "cd /data && echo one > a && ln a hard && ln -s a link && echo secret > .b && chown 7 . .b "
    "&& chmod 750 . && chmod 600 .b"
)


@contextlib.contextmanager
def switched_on(lab: Lab) -> Iterator[None]:
    """Run the add-on in a lab that is up, and leave the lab as it was."""
    before = state.running(lab.name)
    try:
        enable(before, ["backup"], Steps(Console(quiet=True)))
        yield
    finally:
        for master in before.of(Role.MASTER):
            lab.attempt("stop", master.name, "addon-backup")
            write_manifests(components.machine(before, master).manifests_directory, ())
        state.write(before, state.Phase.UP)


@dataclass(frozen=True)
class Backups:
    """`wherry volume` and kubectl in one namespace."""

    lab: Lab
    directory: Path
    kubectl: Kubectl

    @classmethod
    def set_up(cls, lab: Lab, directory: Path) -> "Backups":
        """Name `directory/share` as the location."""
        (directory / "share").mkdir()
        made = cls(lab, directory, Kubectl(debian_build(), lab.kubeconfig, "kube-system"))
        made.recovery("setup", directory / "share", directory / "recovery.yaml", "--no-verify")
        return made

    def recovery(self, *arguments: str | Path, **variables: str) -> str:
        """Run `wherry recovery`; it must succeed. Return all that it prints."""
        path = f"{restic.program().parent}:{os.environ['PATH']}"
        environment = {"PATH": path, "KUBECONFIG": self.lab.kubeconfig, **variables}
        done = call([WHERRY, "recovery", *arguments], env=environment)
        assert done.returncode == 0, done.stderr
        return done.stdout + done.stderr

    def namespace(self, name: str = "") -> "Backups":
        """Create a namespace."""
        name = name or f"b{secrets.token_hex(3)}"
        self.kubectl("create", "namespace", name)
        return Backups(self.lab, self.directory, Kubectl(debian_build(), self.lab.kubeconfig, name))

    def command(self, *arguments: str | Path) -> list[str]:
        """The command line of `wherry ARGUMENTS`."""
        flags = (f"--kubeconfig={self.lab.kubeconfig}", f"--namespace={self.kubectl.namespace}")
        return [str(WHERRY), *map(str, arguments), *flags]

    def __call__(self, *arguments: str | Path) -> str:
        """Run `wherry volume`; it must succeed."""
        done = call(self.command("volume", *arguments))
        assert done.returncode == 0, f"{arguments}:\n{done.stdout}\n{done.stderr}"
        return done.stdout

    def warns(self, *arguments: str | Path) -> str:
        """Run `wherry volume`; it must succeed. Return its warnings."""
        done = call(self.command("volume", *arguments))
        assert done.returncode == 0, f"{arguments}:\n{done.stdout}\n{done.stderr}"
        return "\n".join(line for line in done.stderr.splitlines() if line.startswith("warning"))

    def why(self, claim: str = "data") -> str:
        """What `wherry why` says about a claim, in one line."""
        return " ".join(call(self.command("why", f"pvc/{claim}")).stdout.split())

    def remedy(self, said: str, start: str) -> None:
        """Run the command that begins with `start` in a message."""
        found = re.search(rf"{start}[^'(]*?(?=\.( |$)|'| \(|$)", said.strip())
        assert found, said
        program, *words = found[0].split()
        (self.kubectl if program == "kubectl" else self)(*words[program == "wherry" :])

    def fails(self, *arguments: str | Path) -> str:
        """Run `wherry volume`; it must fail."""
        done = call(self.command("volume", *arguments))
        assert done.returncode != 0, f"{arguments} succeeded:\n{done.stdout}"
        return done.stderr

    def restic(self, *arguments: str | Path) -> subprocess.CompletedProcess[str]:
        """Run stock restic on the volumes' repository, with the recovery file's password."""
        password = yaml.safe_load((self.directory / "recovery.yaml").read_text())["volumesPassword"]
        repository = self.directory / "share/volumes"
        stock = (restic.program(), "--no-cache", "-r", repository)
        return call(["env", f"RESTIC_PASSWORD={password}", *stock, *arguments])

    def apply(self, *objects: dict[str, Any]) -> None:
        """Apply objects."""
        listed = {"apiVersion": "v1", "kind": "List", "items": objects}
        self.kubectl("apply", "-f", "-", stdin=json.dumps(listed))

    def deploy(
        self,
        node: str,
        *,
        claim: dict[str, str] | None = None,
        pod: dict[str, str] | None = None,
        script: str = "",
        second: str = "",
        **spec: str,
    ) -> None:
        """Run the Deployment `app` on the claim `data`, with these annotations, at first on `node`.

        `second` names another claim of the pod, which it mounts at /second.
        """
        term = {"matchFields": [{"key": "metadata.name", "operator": "In", "values": [node]}]}
        wish = {
            "preferredDuringSchedulingIgnoredDuringExecution": [{"weight": 100, "preference": term}]
        }
        container = {
            "name": "app",
            "image": "busybox",
            "command": ["sh", "-c", f"trap exit TERM; {script or 'sleep 3600 & wait'}"],
            "volumeMounts": [{"name": "data", "mountPath": "/data"}],
        }
        template = {
            "metadata": {"labels": {"app": "app"}, "annotations": pod or {}},
            "spec": {
                "affinity": {"nodeAffinity": wish},
                "containers": [container],
                "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}],
            },
        }
        size = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
        if second:
            container["volumeMounts"].append({"name": second, "mountPath": "/second"})
            source = {"name": second, "persistentVolumeClaim": {"claimName": second}}
            template["spec"]["volumes"].append(source)
            meta = {"name": second, "annotations": claim or {}}
            self.apply(
                {
                    "apiVersion": "v1",
                    "kind": "PersistentVolumeClaim",
                    "metadata": meta,
                    "spec": size,
                }
            )
        self.apply(
            {
                "apiVersion": "v1",
                "kind": "PersistentVolumeClaim",
                "metadata": {"name": "data", "labels": {"app": "app"}, "annotations": claim or {}},
                "spec": size | spec,
            },
            {
                "apiVersion": "apps/v1",
                "kind": "Deployment",
                "metadata": {"name": "app"},
                "spec": {"selector": {"matchLabels": {"app": "app"}}, "template": template},
            },
        )
        assert self.pod()["spec"]["nodeName"] == node

    def pod(self) -> dict[str, Any]:
        """Wait for the application's running pod."""

        def running() -> dict[str, Any] | None:
            pods = self.kubectl.json("pods", "-lapp=app")["items"]
            alive = (pod for pod in pods if "deletionTimestamp" not in pod["metadata"])
            return next((pod for pod in alive if pod["status"]["phase"] == "Running"), None)

        return until(running, "the application's pod")

    def shell(self, script: str) -> str:
        """Run a script in the application's pod."""
        return self.kubectl("exec", self.pod()["metadata"]["name"], "--", "sh", "-c", script)

    def claim(self) -> dict[str, Any]:
        """The claim `data`."""
        return self.kubectl.json("pvc", "data")

    def path(self, claim: str = "data") -> Path:
        """The directory of the claim's local-path volume."""
        volume = self.kubectl.json("pv", self.kubectl.json("pvc", claim)["spec"]["volumeName"])
        return Path(volume["spec"]["local"]["path"])
