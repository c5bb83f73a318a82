"""`wherry undo` on a hollow cluster: objects, namespaces, definitions and claims."""

import asyncio
import base64
import os
import re
import shlex
import subprocess

import pytest
import yaml

from support.clusters.kit import deployment, named
from support.clusters.undo import (
    ALL_CONSENTS,
    Shop,
    binding,
    config_map,
    killed_after,
    policy,
    secret,
    service,
)
from support.waiting import until
from wherry.api import kinds as k
from wherry.client.kubeconfig import load
from wherry.client.rest import RestApi
from wherry.control.explanation import Ref
from wherry.undo.plan import make_plan
from wherry.undo.state_reader import read_undo_state
from wherry.undo.write import PlanWriter

FENCED = {"metadata": {"labels": {"wherry.io/fenced": "true"}}}
CLAIM = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}}


def image(shop: Shop) -> str:
    return shop.get("deploy/web")["spec"]["template"]["spec"]["containers"][0]["image"]


def password(shop: Shop, name: str = "db") -> str:
    return base64.b64decode(shop.get(f"secret/{name}")["data"]["password"]).decode()


def type_hint(shop: Shop, text: str) -> str:
    """Run the `wherry undo` that ends a line of `text`."""
    what, *more = shlex.split(re.findall(r"wherry undo (\S+/.*)$", text, re.MULTILINE)[-1])
    return shop.undo(what, *more)


def job(name: str, seconds: int) -> dict:
    template = deployment(name)["spec"]["template"]
    template["metadata"]["annotations"] = {"wherry.io/hollow-run-seconds": str(seconds)}
    template["spec"]["restartPolicy"] = "Never"
    return named("Job", name, "batch/v1", spec={"template": template})


def database(shop: Shop) -> str:
    """Run the StatefulSet db, and return the name of its claim's volume."""
    db = deployment("db") | {"kind": "StatefulSet"}
    db["spec"]["volumeClaimTemplates"] = [{"metadata": {"name": "data"}, "spec": CLAIM}]
    shop.apply(db)
    return bound_volume(shop)


def bound_volume(shop: Shop) -> str:
    def is_bound() -> bool:
        return (shop.get("pvc/data-db-0") or {}).get("status", {}).get("phase") == "Bound"

    until(is_bound, "the claim's volume")
    return shop.get("pvc/data-db-0")["spec"]["volumeName"]


def test_undo_reverts_the_last_user_change_only_once(shop):
    shop.apply(deployment("web", image="nginx:1"))
    assert "reverts a creation" in shop.undo("deploy/web", code=2)
    shop.apply(deployment("web", image="nginx:2"))
    shop.apply(deployment("web", image="nginx:3"))
    shown = shop.undo("deploy/web", "--dry-run")
    assert re.search(r"- +- image: nginx:3\n +\+ +- image: nginx:2", shown)
    assert "add --yes" in shop.run("undo", "deploy/web").text
    (printed,) = yaml.safe_load_all(shop.run("undo", "deploy/web", "-oyaml").stdout)
    assert printed["spec"]["template"]["spec"]["containers"][0]["image"] == "nginx:2"
    assert image(shop) == "nginx:3"
    shop.undo("deploy/web")
    assert "Nothing to do" in shop.undo("deploy/web")
    assert image(shop) == "nginx:2"
    assert "by kubernetes-admin (wherry-undo)" in shop.run("history", "deploy/web").text


def test_undo_to_a_point_in_time_can_itself_be_undone(shop):
    shop.apply(config_map("a", v="1"))
    then = shop.now()
    shop.apply(config_map("a", v="2"), config_map("b"))
    assert "did not exist at" in shop.undo("cm/b", "--to", then, code=2)
    assert "Created since, and kept:\n  configmap/b" in shop.undo("", "--to", then)
    assert (shop.get("cm/a")["data"], bool(shop.get("cm/b"))) == ({"v": "1"}, True)
    shop.undo("cm/a")
    assert shop.get("cm/a")["data"] == {"v": "2"}


def test_undo_plan_warns_that_helm_manages_the_object(shop):
    marked = config_map("a", v="1")
    marked["metadata"]["annotations"] = {"meta.helm.sh/release-name": "blog"}
    shop.apply(marked)
    shop.patch("cm/a", {"data": {"v": "2"}})
    assert "the Helm release blog manages configmap/a" in shop.undo("cm/a", "--dry-run")


def test_deleted_namespace_is_restored_with_its_user_created_objects(shop):
    shop.define()
    shop.patch(f"ns/{shop.name}", FENCED)
    until(lambda: shop.get("quota/wherry-fence"), "the fence's quota")
    shop.patch("quota/wherry-fence", {"spec": {"hard": {"pods": "77"}}})
    shop.apply(deployment("web"), service("web", type="NodePort"), secret("db", "hunter2"))
    shop.apply(
        shop.widget("w", size=3), binding("alice", "edit"), policy("deny"), policy("web", 80)
    )
    shop.apply(job("done", 0), job("busy", 9999))
    owner = shop.get(f"widgets.{shop.group}/w")
    reference = {"apiVersion": owner["apiVersion"], "kind": "Widget", "name": "w"}
    reference |= {"uid": owner["metadata"]["uid"], "controller": True}
    for made in (secret("made", "by an operator"), config_map("made")):
        made["metadata"]["ownerReferences"] = [reference]
        shop.apply(made)
    shop.client.wait("job/done", "condition=Complete", namespace=shop.name)
    addresses = shop.get("svc/web")["spec"]
    shop.delete()
    shop.delete(f"crd/widgets.{shop.group}")

    assert f"wherry undo namespace/{shop.name}" in shop.undo("deploy/web", code=2)
    printed = shop.undo("", "-oyaml") + shop.undo()

    assert not re.search("hunter2|aHVudGVyMg", printed)
    assert "job/done: it had finished" in printed
    assert (shop.get("job/done"), shop.get("cm/made")) == (None, None)
    assert shop.get("job/busy")
    assert shop.get("svc/web")["spec"] == addresses
    assert shop.get("quota/wherry-fence")["spec"]["hard"]["pods"] == "77"
    assert (password(shop), password(shop, "made")) == ("hunter2", "by an operator")
    owner = shop.get(f"widgets.{shop.group}/w")
    assert (
        shop.get("secret/made")["metadata"]["ownerReferences"][0]["uid"] == owner["metadata"]["uid"]
    )
    shop.client.wait("deploy/web", "condition=Available", namespace=shop.name)
    order = re.findall(r"(\w+)/\S+ created .*wherry-undo", shop.run("history").text)
    assert order.index("networkpolicy") < order.index("rolebinding") < order.index("deployment")
    managers = {each["manager"] for each in shop.get("deploy/web")["metadata"]["managedFields"]}
    assert "wherry-undo" not in managers  # a server-side apply would conflict with it

    shop.delete("rolebinding/alice")
    shop.patch("deploy/web", {"spec": {"replicas": 2}})
    assert "Nothing was changed" in shop.undo()
    assert (shop.get("rolebinding/alice"), shop.get("deploy/web")["spec"]["replicas"]) == (None, 2)


def test_undo_offers_objects_deleted_after_their_namespace_came_back(shop):
    shop.apply(config_map("a"), config_map("b"))
    shop.delete()
    shop.undo()
    shop.apply(config_map("new"))
    shop.delete("cm/a", "cm/new")

    printed = shop.undo()

    assert "deleted 2 object(s)" in printed
    assert not shop.get("cm/a")
    type_hint(shop, printed)
    assert shop.get("cm/a")
    assert shop.get("cm/new")
    assert "Nothing to do" in shop.undo()


def test_object_deleted_after_it_had_come_back_returns_with_its_own_undo(shop):
    shop.apply(config_map("a"), config_map("b"))
    shop.delete()
    shop.undo()
    shop.delete("cm/a", "cm/b")
    shop.undo("cm/a")

    assert "configmap/b: it was deleted after it had come back" in shop.undo()
    assert not shop.get("cm/b")
    shop.undo("cm/b")
    assert shop.get("cm/b")


def test_undo_offers_objects_deleted_just_before_their_namespace(shop):
    shop.apply(config_map("a"), config_map("b"))
    shop.delete("cm/a")
    assert "deleted 1 object(s)" in shop.undo(code=2)
    shop.delete()
    type_hint(shop, shop.undo("", "--dry-run"))
    assert shop.get("cm/a")
    assert shop.get("cm/b")


def test_why_suggests_the_undo_command_for_a_deleted_object(shop):
    shop.apply(deployment("web"), config_map("a"))
    shop.delete("deploy/web")
    said = shop.run("why", "deploy/web").text
    assert re.search(r"deployment/web was deleted .* ago \(.*\) by kubernetes-admin", said)
    type_hint(shop, said.removesuffix("' restores it"))
    assert shop.get("deploy/web")
    shop.delete()
    for what in ("cm/a", f"ns/{shop.name}"):
        assert (
            f"kubernetes-admin; 'wherry undo namespace/{shop.name}'" in shop.run("why", what).text
        )
    assert "undo" not in shop.run("why", "cm/never").text


def test_deleted_crd_is_restored_with_its_custom_resources(shop):
    shop.define()
    shop.apply(shop.widget("w", size=3))
    name = f"widgets.{shop.group}"
    shop.delete(f"crd/{name}")
    until(lambda: "CRD of" in shop.run("undo", f"{name}/w").text, "the end of the kind")
    assert "+  size: 3" in shop.run("history", f"widget.{shop.group}/w").text
    type_hint(shop, shop.undo(f"{name}/w", code=2))
    assert shop.get(f"{name}/w")["spec"] == {"size": 3}


def test_service_gets_other_addresses_if_its_own_are_taken(shop):
    shop.apply(service("web", type="NodePort"))
    spec = shop.get("svc/web")["spec"]
    shop.delete("svc/web")
    shop.apply(service("other", type="NodePort", clusterIP=spec["clusterIP"], ports=spec["ports"]))
    printed = shop.undo("svc/web")
    assert "another clusterIP" in printed
    assert "another nodePort" in printed
    assert shop.get("svc/other")["spec"]["clusterIP"] != shop.get("svc/web")["spec"]["clusterIP"]


def test_recreated_service_gets_its_old_cluster_ip_if_that_is_free(shop):
    shop.apply(service("web"))
    address = shop.get("svc/web")["spec"]["clusterIP"]
    shop.delete("svc/web")
    shop.apply(service("other", clusterIP=address), service("web"))
    assert f"cluster IP {address} is taken" in shop.undo("svc/web", code=3)
    shop.delete("svc/other")
    assert "replace service/web" in shop.undo("svc/web")
    assert shop.get("svc/web")["spec"]["clusterIP"] == address


@pytest.mark.release
def test_restored_load_balancer_gets_its_former_pool_address(shop):
    pool = config_map("wherry-load-balancer", addresses="192.0.2.10-192.0.2.20")
    shop.client.apply(pool, namespace="kube-system")

    def address(name: str) -> str:
        found = until(lambda: shop.get(f"svc/{name}")["status"]["loadBalancer"], "an address")
        return found["ingress"][0]["ip"]

    for name in ("first", "web"):
        shop.apply(service(name, type="LoadBalancer"))
        former = address(name)
    shop.delete("svc/first", "svc/web")
    shop.undo("svc/web")
    shop.apply(service("later", type="LoadBalancer"))  # the controller has made another pass
    assert address("later") != address("web") == former


@pytest.mark.parametrize("change", ["update", "create"])
def test_change_made_meanwhile_is_not_overwritten(shop, change):
    shop.apply(config_map("a", v="1"))
    shop.apply(config_map("a", v="2"))
    if change == "create":
        shop.delete("cm/a")

    async def undo() -> PlanWriter:
        async with RestApi(load(shop.kubeconfig)) as api:
            plan = make_plan(
                await read_undo_state(api, Ref(k.CONFIG_MAP, "a", shop.name), "", print)
            )
            await asyncio.to_thread(shop.apply, config_map("a", v="meanwhile"))
            await (writer := PlanWriter(api, plan, print)).perform(plan.steps)
            return writer

    assert "somebody has changed it" in str(asyncio.run(undo()).failed)
    assert shop.get("cm/a")["data"] == {"v": "meanwhile"}


@pytest.mark.release
def test_killed_undo_of_a_namespace_resumes_on_rerun(shop):
    shop.apply(*(config_map(f"c{n}") for n in range(20)), binding("alice", "edit"))
    shop.delete()
    words = shop.words("undo", f"ns/{shop.name}", "--yes")
    assert (
        subprocess.run(killed_after(3, *words), capture_output=True, check=False).returncode == -9
    )
    assert shop.get("rolebinding/alice") is None
    shop.undo()
    assert all(shop.get(f"cm/c{n}") for n in range(20))
    assert shop.get("rolebinding/alice")


def test_no_workload_is_restored_if_the_network_policy_is_rejected(shop):
    shop.apply(policy("deny"), deployment("web"), binding("alice", "edit"))
    shop.client.delete(f"ns/{shop.name}")  # the command waits for its end
    version = "admissionregistration.k8s.io/v1"
    rule = {"apiGroups": ["*"], "apiVersions": ["*"], "operations": ["CREATE"]}
    refusing = {
        "matchConstraints": {"resourceRules": [rule | {"resources": ["networkpolicies"]}]},
        "validations": [{"expression": "object.metadata.name != 'deny'"}],
    }
    in_force = {"policyName": shop.name, "validationActions": ["Deny"]}
    shop.apply(
        named("ValidatingAdmissionPolicy", shop.name, version, spec=refusing),
        named("ValidatingAdmissionPolicyBinding", shop.name, version, spec=in_force),
    )
    try:
        assert "networkpolicy/deny must be restored first" in shop.undo(code=3)
        assert (shop.get("deploy/web"), shop.get("rolebinding/alice")) == (None, None)
    finally:
        shop.delete(f"validatingadmissionpolicybinding/{shop.name}")
    shop.undo()
    assert shop.get("deploy/web")


def test_restoring_an_older_secret_needs_consent_and_never_prints_it(shop):
    old = secret("db", "old-one")
    old["metadata"]["annotations"] = {
        "kubectl.kubernetes.io/last-applied-configuration": '{"old-one"}'
    }
    shop.apply(old)
    then = shop.now()
    shop.apply(secret("db", "new-one"))
    printed = shop.undo("secret/db", code=3)
    assert "needs --allow replace-data" in printed
    assert password(shop) == "new-one"
    shop.delete("secret/db")
    printed += shop.undo("secret/db", "--to", then, code=3)
    assert shop.get("secret/db") is None
    printed += shop.undo("secret/db", "--to", then, "-oyaml", *ALL_CONSENTS)
    printed += shop.undo("secret/db", "--to", then, "--allow=replace-data")
    assert password(shop) == "old-one"
    assert not re.search("old-one|new-one|b2xkLW9uZQ|bmV3LW9uZQ", printed)


def test_access_that_was_revoked_before_the_deletion_needs_consent(shop):
    shop.apply(binding("team", "edit", "alice", "mallory"), binding("guest", "view"))
    then = shop.now()
    shop.apply(binding("team", "edit", "alice"), policy("deny"))
    shop.delete("rolebinding/guest")
    shop.patch(f"ns/{shop.name}", FENCED)
    shop.delete()

    def state() -> tuple:
        users = [each["name"] for each in shop.get("rolebinding/team")["subjects"]]
        is_fenced = "wherry.io/fenced" in shop.get(f"ns/{shop.name}")["metadata"]["labels"]
        return users, bool(shop.get("rolebinding/guest")), is_fenced, bool(shop.get("netpol/deny"))

    assert "it removes the fence" in shop.undo("", "--to", then, code=3)
    assert state() == (["alice"], False, True, True)
    shop.undo("", "--to", then, "--allow=access")
    assert state() == (["alice", "mallory"], True, False, True)


def test_new_owner_of_a_reused_namespace_name_gets_no_old_objects(shop, tmp_path):
    shop.apply(secret("db", "hunter2"), config_map("plans"))
    then = shop.now()
    shop.delete()
    carol = shop.add_user(f"carol-{shop.name}", "admin", tmp_path / "carol")
    assert "whole cluster" in shop.undo("", "--to", then, code=2, kubeconfig=carol)
    assert "not in the history" in shop.undo("cm/plans", code=2, kubeconfig=carol)
    path = f"/history/at/{then}/api/v1/namespaces/{shop.name}/configmaps"
    with type(shop.client)(carol) as own:
        with pytest.raises(Exception, match="yours begins at"):
            own.request("GET", path)
        assert "plans" not in str(own.request("GET", path.replace(str(then), str(shop.now()))))
        with pytest.raises(Exception, match="at the cluster scope"):
            own.request("GET", f"{path}?former=true")
    assert "was recreated by" in shop.undo(code=3)
    assert shop.get("secret/db") is None
    shop.undo("", "--allow=access")
    assert password(shop) == "hunter2"


def test_restricted_user_can_undo_without_gaining_privileges(shop, tmp_path):
    outward = service("out", externalIPs=["192.0.2.99"])
    shop.apply(outward, secret("db", "hunter2"), binding("boss", "admin"))
    shop.patch(f"ns/{shop.name}", FENCED)
    bob = shop.add_user(f"bob-{shop.name}", "edit", tmp_path / "bob")
    shop.delete("svc/out", "secret/db", "rolebinding/boss")
    shop.patch("quota/wherry-fence", {"spec": {"hard": {"pods": "3"}}})
    with type(shop.client)(bob) as own:
        own.apply(deployment("web"), namespace=shop.name)
        own.delete("deploy/web", namespace=shop.name)
    shop.undo("deploy/web", kubeconfig=bob)
    assert f"bob-{shop.name} (wherry-undo)" in shop.run("history", "deploy/web").text
    for what, refusal in {
        "svc/out": "is fenced",
        "quota/wherry-fence": "forbidden",
        "rolebinding/boss": "forbidden",
        f"ns/{shop.name}": "whole cluster",
    }.items():
        assert refusal in shop.undo(what, *ALL_CONSENTS, code=2, kubeconfig=bob)
    assert "as root on a master" in shop.undo("secret/db", code=2, kubeconfig=bob)
    assert shop.get("secret/db") is None


def test_undo_never_restores_a_removed_user(shop, tmp_path):
    name = f"eve-{shop.name}"
    shop.add_user(name, "edit", tmp_path / "eve")
    then = shop.now()
    flag = f"--kubeconfig={shop.kubeconfig}"
    subprocess.run(killed_after(0, "user", "remove", name, flag), check=True, capture_output=True)
    assert "was removed" in shop.undo("", "--to", then, *ALL_CONSENTS)
    assert "never restored" in shop.undo("ns/wherry-users", "--to", then, *ALL_CONSENTS)
    assert shop.get(f"rolebinding/wherry-user-{name}") is None
    assert name not in str(shop.client.list("sa", namespace="wherry-users"))


def test_suggested_command_lets_a_restored_pvc_bind_its_retained_pv(shop):
    volume = database(shop)
    shop.client.delete("pvc/data-db-0", namespace=shop.name)
    remedy = re.search(r"kubectl patch pv (\S+) -p '(.*)'", shop.undo("pvc/data-db-0", code=2))
    shop.patch(f"pv/{remedy[1]}", yaml.safe_load(remedy[2]))
    shop.patch("sts/db", {"spec": {"replicas": 0}})
    until(lambda: not shop.get("pvc/data-db-0"), "the end of the claim")
    assert f"with its retained volume {volume}" in shop.undo("pvc/data-db-0")
    assert bound_volume(shop) == volume


@pytest.mark.release
def test_pvc_recreated_by_a_stateful_set_can_be_replaced_by_the_old_one(shop):
    volume = database(shop)
    shop.patch(f"pv/{volume}", {"spec": {"persistentVolumeReclaimPolicy": "Retain"}})
    shop.patch("sts/db", {"spec": {"replicas": 0}})
    shop.delete("pvc/data-db-0")
    shop.patch("sts/db", {"spec": {"replicas": 1}})
    assert bound_volume(shop) != volume
    type_hint(shop, shop.undo("pvc/data-db-0", code=3))
    assert bound_volume(shop) == volume


def test_suggested_command_saves_the_data_of_a_terminating_pv(shop):
    volume = database(shop)
    shop.client.delete(f"pv/{volume}")
    said = shop.undo(f"pv/{volume}", code=2)
    remedy = re.search(r"kubectl patch pv (\S+) -p '(.*?)'", said)
    shop.patch(f"pv/{remedy[1]}", yaml.safe_load(remedy[2]))
    shop.patch("sts/db", {"spec": {"replicas": 0}})
    shop.delete("pvc/data-db-0")
    until(lambda: not shop.get(f"pv/{volume}"), "the end of the volume")
    shop.undo(f"pv/{volume}")
    type_hint(shop, said)
    assert bound_volume(shop) == volume


def test_undo_does_not_suggest_deleting_a_new_pvc_if_old_data_is_gone(shop):
    database(shop)
    shop.patch("sts/db", {"spec": {"replicas": 0}})
    shop.delete("pvc/data-db-0")
    shop.patch("sts/db", {"spec": {"replicas": 1}})
    bound_volume(shop)
    said = shop.undo("pvc/data-db-0", code=2)
    assert "the data is gone" in said
    assert "delete it" not in said


@pytest.mark.release
def test_changes_made_only_by_controllers_are_not_undone(shop):
    shop.apply(deployment("web", 1))
    then = shop.now()
    target = {"apiVersion": "apps/v1", "kind": "Deployment", "name": "web"}
    spec = {"scaleTargetRef": target, "minReplicas": 2, "maxReplicas": 2}
    shop.apply(named("HorizontalPodAutoscaler", "web", "autoscaling/v2", spec=spec))
    until(lambda: shop.get("deploy/web")["spec"]["replicas"] == 2, "the autoscaler")
    assert "Nothing to do" in shop.undo("", "--to", then)


@pytest.mark.parametrize(
    ("typed", "code", "restored"),
    [("n\nn\n", 1, []), ("n\ny\n", 3, ["cm/a"]), ("y\ny\n", 0, ["cm/a", "rolebinding/a"])],
)
def test_undo_prompts_on_a_terminal_for_each_consent_and_the_plan(shop, typed, code, restored):
    shop.apply(config_map("a"), binding("a", "view"))
    then = shop.now()
    shop.delete("cm/a", "rolebinding/a")
    argv = killed_after(0, *shop.words("undo", f"ns/{shop.name}", "--to", then))
    keyboard, terminal = os.openpty()
    try:
        os.write(keyboard, typed.encode())
        done = subprocess.run(argv, stdin=terminal, capture_output=True, text=True, check=False)
    finally:
        os.close(keyboard)
        os.close(terminal)
    assert done.returncode == code, done
    assert [each for each in ("cm/a", "rolebinding/a") if shop.get(each)] == restored


def test_workload_is_not_restored_onto_an_empty_volume_without_consent(shop):
    volume = database(shop)
    shop.delete()
    printed = shop.undo(code=3)
    assert "the data is gone" in printed
    assert "statefulset/db: it would start with an empty" in printed
    assert (shop.get("sts/db"), shop.get("pvc/data-db-0")) == (None, None)
    shop.undo("", "--allow=empty-volumes")
    assert bound_volume(shop) != volume
    assert "Nothing to do" in shop.undo()


@pytest.mark.parametrize(
    ("words", "message"),
    [
        (["cm/none"], "is not in the history"),
        (["nokind/a"], "doesn't have a resource type"),
        (["cm/a", "--to=noon"], "cannot read the time"),
        (["cm/a", "--to=30d"], "does not reach back"),
        (["cm/a", "--to=2999-01-01T00:00:00Z"], "in the future"),
        (["lease/a"], "cannot be undone"),
    ],
)
def test_invalid_undo_arguments_give_an_error_message(shop, words, message):
    assert message in shop.undo(*words, code=2)
