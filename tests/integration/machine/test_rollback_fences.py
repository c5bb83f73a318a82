"""What a rollback keeps of a fence; netns/machine/test_step_back_installed.py starts 0.2.0 on
it.
"""

import json

from support.clusters.hollow import hollow_cluster
from support.waiting import until
from wherry.machine.step_back.consequences import (
    ENFORCE,
    Consequence,
    PlanEffect,
    PlanTopic,
    StepBackPlan,
)
from wherry.machine.step_back.rollback import pin_pod_security_labels

NAMESPACES = "/api/v1/namespaces"


def test_rollback_keeps_the_enforced_pod_security_level_as_a_label(tmp_path):
    plugin = {"name": "PodSecurity", "configuration": {"defaults": {"enforce": "restricted"}}}
    head = {"apiVersion": "apiserver.config.k8s.io/v1", "kind": "AdmissionConfiguration"}
    (config := tmp_path / "admission.json").write_text(json.dumps(head | {"plugins": [plugin]}))
    labels = {"plain": {}, "lax": {ENFORCE: "privileged"}}
    said = []
    plan = StepBackPlan(
        tuple(Consequence(PlanEffect.PROTECTION_ENDS, PlanTopic.FENCE, name) for name in labels)
    )
    flag = f"--kube-apiserver-arg=admission-control-config-file={config}"
    with hollow_cluster(tmp_path, flag) as cluster:
        for name, own in labels.items():
            body = {"metadata": {"name": name, "labels": own | {"wherry.io/fenced": "true"}}}
            assert cluster.ask(NAMESPACES, method="POST", body=body)[0] == 201
            until(
                lambda n=name: cluster.ask(f"{NAMESPACES}/{n}/serviceaccounts/default")[0] == 200,
                "its account",
            )
        pin_pod_security_labels(tmp_path, plan, said.append)
        found = [cluster.ask(f"{NAMESPACES}/{name}")[1]["metadata"]["labels"] for name in labels]
        assert [each[ENFORCE] for each in found] == ["restricted", "baseline"]
    pin_pod_security_labels(tmp_path, plan, said.append)
    assert "After the rollback, run: kubectl label" in said[-1]
