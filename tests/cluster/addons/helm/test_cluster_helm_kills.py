"""Good upgrades end Ready, without a rollback, whichever master dies under them."""

import os
import re
import signal
import time
from collections import Counter
from pathlib import Path
from random import Random

import pytest

from support.clusters import helm
from support.clusters.lab import Kubectl, running_lab
from support.waiting import until

pytestmark = pytest.mark.release
PROCESSES = ("store", "apiserver", "scheduler", "controller-manager", "addon-helm")
MASTERS = ("master-1", "master-2", "master-3")
CONTENT = helm.inline({"templates/app.yaml": helm.WORKLOAD, "templates/hooks.yaml": helm.HOOK_JOBS})
RELEASES = {"plain": "", "waiting": "true"}
"""The annotation `wherry.io/helm-wait` by name."""


class Masters:
    """The masters of a lab, and a kubectl that talks to one that lives."""

    def __init__(self, lab, directory):
        self.lab = lab
        self._file = directory / "kubeconfig"
        self._file.write_text(Path(lab.kubeconfig).read_text())
        self.kubectl = Kubectl(helm.program("kubectl"), str(self._file), "kube-system")
        self._addresses = dict(zip(MASTERS, until(self._listed, "three servers"), strict=True))
        binding = ("clusterrolebinding", "wherry:helm:kube-system")
        until(lambda: self.kubectl.printed("get", *binding), "the add-on's manifest")

    def _listed(self):
        path = "-ojsonpath={.subsets[*].addresses[*].ip}"
        found = self.kubectl.printed("get", "-ndefault", "endpoints", "kubernetes", path).split()
        return len(found) == len(MASTERS) and found

    def pids(self, master):
        rows = (line.split() for line in self.lab("status").splitlines())
        return {r[1]: int(r[2]) for r in rows if r[:1] == [master] and r[2].isdecimal()}

    def leader(self):
        """Return the master that runs helm."""
        holder = self.kubectl.json("lease", "addon-helm")["spec"]["holderIdentity"]
        return next(master for master in MASTERS if master in holder)

    def avoid(self, master):
        other = next(address for name, address in self._addresses.items() if name != master)
        text = re.sub(r"https://[\d.]+", f"https://{other}", self._file.read_text())
        self._file.write_text(text)

    def revive(self, master):
        for process in PROCESSES:
            self.lab("start", master, process)
        server = f"--server=https://{self._addresses[master]}:6443"
        until(lambda: self.kubectl.printed("get", server, "--raw=/readyz") == "ok", master)
        until(self._listed, "three servers")

    def want(self, **values):
        for name, wait in RELEASES.items():
            helm.apply(self.kubectl, name, wait=wait, chartContent=CONTENT, values=values)

    def assert_ready_without_rollback(self, image):
        for name in RELEASES:
            helm.wait_for(self.kubectl, name, "Deployed")
            deployment = self.kubectl.json("deployment", name)
            assert deployment["spec"]["template"]["spec"]["containers"][0]["image"] == image
            counts = ("replicas", "updatedReplicas", "availableReplicas")
            assert [deployment["status"].get(each) for each in counts] == [1, 1, 1]
            revisions = helm.history(self.kubectl, name)
            assert not [each for each in revisions if "Rollback" in each["description"]]
        assert not self.kubectl("get", "events", "--field-selector=reason=UpgradeFailed")


@pytest.fixture
def masters(tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", str(helm.program("helm").parent), prepend=":")
    flags = ("--masters=3", "--nodes=1", "--runtime=hollow", "--no-demo", "--enable=helm")
    with running_lab(*flags) as (lab, _):
        made = Masters(lab, tmp_path)
        made.want(image="app:0")
        made.assert_ready_without_rollback("app:0")
        yield made
        print(made.kubectl.printed("get", "leases,helmcharts,all,events"))  # shown with a failure


def test_helm_upgrades_succeed_while_a_master_is_killed_in_each(masters):
    kubectl = masters.kubectl
    rng = Random(0)
    victims = Counter()
    for number in range(1, 7):
        # helm uses the first API server that is ready.
        leader = masters.leader()
        victim = (leader, MASTERS[0], rng.choice(MASTERS))[number % 3]
        pids = masters.pids(victim)
        masters.avoid(victim)
        # No helm can end before the kill: one hook waits for a label.
        gate = {f"gate-{number}": "open"}
        held = rng.choice(["pre-upgrade", "post-upgrade"])
        hooks = {"pre-upgrade": {}, "post-upgrade": {}, held: {"gate": gate}}
        masters.want(image=f"app:{number}", hooks=hooks)
        for name in RELEASES:
            helm.wait_for(kubectl, name, "Upgrading")
        if rng.random() < 0.5:  # otherwise the kill meets helm among its first requests
            query = ("get", "job", f"plain-{held}", "-oyaml")
            until(lambda query=query, n=number: f"gate-{n}:" in kubectl.printed(*query), "the hook")
        for process in PROCESSES:
            os.kill(pids[process], signal.SIGKILL)
        killed_s = time.perf_counter()
        label = ("label", "nodes", "--all", "--overwrite", f"gate-{number}=open")
        until(lambda label=label: kubectl.printed(*label), "the label")
        masters.assert_ready_without_rollback(f"app:{number}")
        roles = ["the leader"] * (victim == leader) + ["helm's server"] * (victim == MASTERS[0])
        victims[" and ".join(roles) or "another"] += 1
        print(f"{number}: {victim} {roles}, Ready after {time.perf_counter() - killed_s:.0f} s")
        masters.revive(victim)
    print(victims)


def test_upgrade_survives_new_leader_using_a_dying_masters_api_server(masters):
    """A master's processes die one by one, and the Lease passes on between two of them."""
    lab = masters.lab
    kubectl = masters.kubectl
    (dying, *others) = MASTERS
    masters.avoid(dying)
    for master in others:
        lab("stop", master, "addon-helm")
    until(lambda: dying in kubectl.printed("get", "lease", "addon-helm"), "the first leader")
    for master in others:
        lab("start", master, "addon-helm")
    masters.want(image="app:1", gate={"gate": "open"})
    until(lambda: "app:1" in kubectl("get", "deployment", "waiting", "-oyaml"), "the upgrade")

    lab("kill", dying, "addon-helm")
    helm.wait_for(kubectl, "waiting", "Upgrading", "revision 3")
    until(lambda: len(helm.history(kubectl, "waiting")) == 3, "the second helm")
    for process in reversed(PROCESSES[:-1]):
        lab("kill", dying, process)
    until(lambda: kubectl.printed("label", "nodes", "--all", "--overwrite", "gate=open"), "label")
    masters.assert_ready_without_rollback("app:1")
