"""No controller deletes a volume after an undo, unless the user has consented."""

import asyncio
import re
import shlex

from support.clusters.kit import deployment, named
from support.clusters.undo import config_map
from support.waiting import until
from wherry.api import kinds as k
from wherry.client.kubeconfig import load
from wherry.client.rest import RestApi
from wherry.control.explanation import Ref
from wherry.undo.plan import make_plan
from wherry.undo.state_reader import read_undo_state
from wherry.undo.write import PlanWriter

CLAIM = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}}
POLICY = "persistentVolumeReclaimPolicy"


def run_database(shop, replicas, when_scaled="Delete"):
    db = deployment("db") | {"kind": "StatefulSet"}
    db["spec"] |= {
        "replicas": replicas,
        "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": CLAIM}],
        "persistentVolumeClaimRetentionPolicy": {"whenScaled": when_scaled},
    }
    shop.apply(db)
    until(lambda: shop.get("sts/db")["status"].get("readyReplicas") == replicas, "the pods")


def claim_of(owner):
    claim = named("PersistentVolumeClaim", "data", spec=CLAIM)
    reference = {name: owner[name] for name in ("apiVersion", "kind")}
    reference |= {name: owner["metadata"][name] for name in ("name", "uid")}
    claim["metadata"]["ownerReferences"] = [reference]
    return claim


def test_scale_down_that_deletes_pvcs_needs_consent(shop):
    run_database(shop, 1)
    then = shop.now()
    run_database(shop, 2)
    for words in (["sts/db"], ["", "--to", then]):
        assert re.search(r"deletes \S+/data-db-1 with the data", shop.undo(*words, code=3))
        assert shop.get("sts/db")["spec"]["replicas"] == 2
    shop.undo("sts/db", "--allow=delete-volumes")
    until(lambda: not shop.get("pvc/data-db-1"), "the PVC's deletion")


def test_scale_down_that_retains_pvcs_needs_no_consent(shop):
    for replicas in (1, 2):
        run_database(shop, replicas, "Retain")
    shop.undo("sts/db")
    assert shop.get("sts/db")["spec"]["replicas"] == 1


def test_lower_maximum_of_an_autoscaler_needs_consent(shop):
    target = {"apiVersion": "apps/v1", "kind": "StatefulSet", "name": "db"}
    for most in (1, 2):
        spec = {"scaleTargetRef": target, "maxReplicas": most}
        shop.apply(named("HorizontalPodAutoscaler", "db", "autoscaling/v2", spec=spec))
    run_database(shop, 2)
    assert "data-db-1 with the data" in shop.undo("hpa/db", code=3)


def test_released_volume_keeps_its_retain_policy(shop):
    run_database(shop, 1)
    name = shop.get("pvc/data-db-0")["spec"]["volumeName"]
    volume = f"pv/{name}"
    shop.patch(volume, {"spec": {POLICY: "Retain"}})

    def release():
        shop.delete("sts/db", "pvc/data-db-0")
        until(lambda: shop.get(volume)["status"]["phase"] == "Released", "the release")

    async def release_between_plan_and_write():
        async with RestApi(load(shop.kubeconfig)) as api:
            plan = make_plan(await read_undo_state(api, Ref(k.PERSISTENT_VOLUME, name), "", print))
            assert not plan.required_consents
            await asyncio.to_thread(release)
            writer = PlanWriter(api, plan, print)
            await writer.perform(plan.steps)
            assert writer.failed

    asyncio.run(release_between_plan_and_write())
    remedy = re.search(r"instead: wherry undo (.*)", shop.undo(volume, code=3))[1]
    assert shop.get(volume)["spec"][POLICY] == "Retain"
    shop.undo(*shlex.split(remedy))
    assert shop.get("pvc/data-db-0")["spec"]["volumeName"] == name


def test_operator_spec_that_is_older_than_its_pvc_needs_consent(shop):
    shop.define()
    for instances in (1, 2):
        shop.apply(shop.widget("pg", instances=instances))
    what = f"widgets.{shop.group}/pg"
    shop.apply(claim_of(shop.get(what)))
    assert "its operator may delete" in shop.undo(what, code=3)


def test_owner_of_a_pvc_is_not_replaced(shop):
    shop.apply(config_map("a", v="1"))
    shop.apply(config_map("a", v="2") | {"immutable": True}, claim_of(shop.get("cm/a")))
    assert "replacing it would delete its" in shop.undo("cm/a", code=2)
