"""The leading master is cut off: the majority goes on, and the minority refuses."""

import re
from typing import Final

from lablib import bringup, network
from lablib.chaos import stores
from lablib.chaos.contract import Clause
from lablib.chaos.experiment import Experiment, aside
from lablib.chaos.timeline import Kind
from lablib.errors import LabError
from lablib.kubectl import Kubectl
from lablib.layout import APISERVER_PORT
from lablib.names import Host
from lablib.shell import attempt, in_netns

ANSWER_S: Final = 10
_CONFIG_MAP: Final = '{"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"generateName": "p-"}}'


async def cut_master(experiment: Experiment) -> None:
    """Pull the leader's cable, and ask its API server from its own side of the cut."""
    layout = experiment.layout
    verdict = experiment.verdict
    host = await stores.settled_leader(experiment)
    path = f"/api/v1/namespaces/{experiment.namespace}"
    requests = {
        Clause.MINORITY_READS: ("get", "--raw", path),
        Clause.MINORITY_WRITES: ("create", "--raw", f"{path}/configmaps", "-f", "-"),
    }
    for request in requests.values():
        await aside(_require_answer, experiment, host, *request)
    async with experiment.checking(Clause.MAJORITY, host):
        took_s = await experiment.resumption(await experiment.cut(host))
        verdict.record(Clause.MAJORITY, f"writes resumed after {took_s:.2f} s")
    for clause, request in requests.items():
        async with experiment.checking(clause, host):
            refusal = await aside(_send_locally, experiment, host, *request)
            await aside(_require_answer, experiment, host, "get", "--raw", "/version")
            verdict.record(
                clause, f"{host.name}: {refusal or 'it was served'}", holds=bool(refusal)
            )
    await aside(network.heal, layout, host)
    experiment.mark(Kind.RECOVERY, f"healed {host.name}")
    await stores.settled_leader(experiment)
    await aside(bringup.wait_for_apiservers, layout, experiment.processes)


def _send_locally(experiment: Experiment, host: Host, *request: str) -> str:
    """Send a request on a master to its own API server; return the error, or "" for a success."""
    layout = experiment.layout
    server = f"--server=https://{layout.address(host)}:{APISERVER_PORT}"
    command = Kubectl.of(layout).command(server, f"--request-timeout={ANSWER_S}s", *request)
    done = attempt(in_netns(layout.netns(host), command), stdin=_CONFIG_MAP)
    if re.search("deadline exceeded|Client.Timeout", done.stderr):
        return f"no answer within {ANSWER_S} s"
    return (done.stderr.strip() or "no answer") if done.returncode else ""


def _require_answer(experiment: Experiment, host: Host, *request: str) -> None:
    """Rule out that a wrong request or a dead API server passes for a refusal."""
    if error := _send_locally(experiment, host, *request):
        raise LabError(f"nothing was tested, because {host.name} does not answer: {error}")
