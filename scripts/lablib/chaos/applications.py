"""Traefik and Patroni as pods, and what must hold for them while a master is lost."""

import asyncio
import http.client
import json
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any, Final

from lablib import programs
from lablib.chaos.experiment import Experiment, aside
from lablib.chaos.verdict import Row, judge_primaries
from lablib.chaos.watchers import connections
from lablib.errors import LabError
from lablib.images import on_demand
from lablib.images.applications import APPLICATIONS
from lablib.kubectl import Kubectl
from lablib.names import Host, Role
from lablib.waiting import CLOCK
from wherry.host.netns_thread import HostThread

MANIFEST: Final = Path(__file__).with_name("applications.yaml")
ROWS_PROGRAM: Final = Path(__file__).with_name("rows_program.py")
MEMBERS: Final = ("patroni-0", "patroni-1")
TRAEFIKS: Final = 3
START_S: Final = 300.0
RECOVER_S: Final = 120.0


class Applications:
    """The applications of one experiment; each method takes a `Kubectl` of a master that lives."""

    def __init__(self, experiment: Experiment) -> None:
        self._experiment = experiment
        self._version = 0

    async def install(self, kubectl: Kubectl) -> None:
        """Create Traefik, its backend, Patroni, and a pod that writes to every PostgreSQL."""
        with self._experiment.steps.step("Traefik and Patroni"):
            traefik = await aside(programs.ensure, "traefik", "traefik", "--chaos")
            await aside(on_demand.ensure, self._experiment.layout, APPLICATIONS["patroni"])
            manifest = MANIFEST.read_text().replace("TRAEFIK_PROGRAM", json.dumps(str(traefik)))
            await aside(kubectl, "create", "-f", "-", stdin=manifest)
            await aside(kubectl, "create", "-f", "-", stdin=self._ingress())
            hosts = [f"{member}.patroni" for member in MEMBERS]
            command = ("python3", "-c", ROWS_PROGRAM.read_text(), *hosts)
            spec = json.dumps({"apiVersion": "v1", "spec": {"terminationGracePeriodSeconds": 0}})
            pod = ("rows", "--image=patroni", "--restart=Never", f"--overrides={spec}")
            await aside(kubectl, "run", *pod, "--command", "--", *command)

    async def settle(self, kubectl: Kubectl) -> None:
        """Start Traefik anew, so that its watches spread over all masters; wait until all works."""
        wait = partial(self._experiment.wait, timeout_s=START_S, interval_s=1)
        await aside(kubectl, "delete", "pods", "-l", "app=traefik")
        await wait(partial(self._is_served, kubectl), "Traefik serving the backend")
        await wait(partial(self._primary, kubectl), "a primary with a replica")

    def report_connections(self, kubectl: Kubectl, master: Host, title: str) -> None:
        """Say how many of Traefik's watches the loss of `master` strikes."""
        pods = kubectl.items("pods", "-l", "app=traefik")
        count = sum(connections(self._experiment.layout, pod)[master.name] for pod in pods)
        self._experiment.verdict.say(f"{title}: Traefik had {count} connections to it")

    async def disturb(self, kubectl: Kubectl, lost_at: float, title: str) -> None:
        """Replace the backend, add an Ingress and delete the primary; wait until all works
        again.
        """
        wait = partial(self._experiment.wait, timeout_s=RECOVER_S, interval_s=2)
        primary = await aside(self._primary, kubectl)
        self._version += 1
        await aside(kubectl, "set", "env", "deployment/backend", f"VERSION={self._version}")
        await aside(kubectl, "create", "-f", "-", stdin=self._ingress())
        old = await aside(kubectl, "get", "pod", primary, "-o=jsonpath={.metadata.uid}")
        await aside(kubectl, "delete", "pod", primary, "--wait=false")

        def is_replaced() -> bool:
            return kubectl("get", "pod", primary, "-o=jsonpath={.metadata.uid}") != old

        async def traefik() -> None:
            await wait(partial(self._is_served, kubectl), f"{title}: Traefik serving the change")
            self._say_when(f"{title}: every Traefik served the new Ingress and backend", lost_at)

        async def patroni() -> None:
            await wait(is_replaced, f"{title}: a new pod {primary}")
            await wait(partial(self._primary, kubectl), f"{title}: a primary with a replica")
            self._say_when(f"{title}: Patroni had a primary and a replica again", lost_at)

        await asyncio.gather(traefik(), patroni())

    async def judge_primaries(self, kubectl: Kubectl) -> None:
        """Check that no two servers ever accepted writes at once, and that one does now."""
        await asyncio.sleep(3)
        now = CLOCK.now()
        lines = (await aside(kubectl, "logs", "rows")).splitlines()
        rows = [Row(**json.loads(line)) for line in lines if line.startswith("{")]
        judge_primaries(self._experiment.verdict, rows, now)

    def _say_when(self, what: str, lost_at: float) -> None:
        self._experiment.verdict.say(f"{what} after {CLOCK.now() - lost_at:.0f} s")

    def _ingress(self) -> str:
        backend = {"service": {"name": "backend", "port": {"number": 8080}}}
        paths = [{"path": "/", "pathType": "Prefix", "backend": backend}]
        return json.dumps(
            {
                "apiVersion": "networking.k8s.io/v1",
                "kind": "Ingress",
                "metadata": {"name": f"v{self._version}"},
                "spec": {"rules": [{"host": f"v{self._version}.test", "http": {"paths": paths}}]},
            }
        )

    def _is_served(self, kubectl: Kubectl) -> bool:
        """Tell whether every Traefik leads the first and the newest host to the newest backend."""
        pods = kubectl.items("pods", "-l", "app=traefik")
        return len(pods) == TRAEFIKS and all(
            self._get(pod, 8000, "/", host).strip() == str(self._version)
            for pod in pods
            for host in ("v0.test", f"v{self._version}.test")
        )

    def _primary(self, kubectl: Kubectl) -> str:
        """Return the pod that is the only primary, and to which the other one streams.

        Raises:
            LabError: there is none yet.
        """
        said = {
            pod["metadata"]["name"]: json.loads(self._get(pod, 8008, "/patroni", "patroni"))
            for pod in kubectl.items("pods", *MEMBERS)
        }
        primaries = [name for name, each in said.items() if each["role"] in ("master", "primary")]
        replicas = [one for each in said.values() for one in each.get("replication", ())]
        if len(primaries) != 1 or [each["state"] for each in replicas] != ["streaming"]:
            raise LabError(f"Patroni has no primary with a replica: {said}")
        return str(primaries[0])

    def _get(self, pod: Any, port: int, path: str, host: str) -> str:
        """Ask a pod from the first node; return the body, whatever the status.

        Raises:
            LabError: it does not answer.
        """
        layout = self._experiment.layout
        name = pod["metadata"]["name"]
        if "podIP" not in pod["status"]:
            raise LabError(f"{name} has no address")

        def ask() -> str:
            with closing(http.client.HTTPConnection(pod["status"]["podIP"], port, 2)) as asked:
                asked.request("GET", path, headers={"Host": host})
                return asked.getresponse().read().decode()

        with closing(HostThread(layout.netns(layout.of(Role.NODE)[0]))) as node:
            try:
                return asyncio.run(node.call(ask))
            except (OSError, http.client.HTTPException) as error:
                raise LabError(f"{name} does not answer: {error!r}") from error
