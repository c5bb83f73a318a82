"""`wherry undo` after a prune, before and after `git revert`, and under operators."""

import asyncio
import re
import shlex
import subprocess

import pytest

from support.clients.kubectl_session import NEWEST, program
from support.clients.manual import steps, text_of
from support.clusters.gitops import (
    Repository,
    application,
    owned,
    password_of,
    retain,
    running_operator,
    send,
    stateful_set,
    static_volume,
)
from support.clusters.kept import claim, kept_volumes, read_rows, volume_of, with_api, write_rows
from support.clusters.kit import WIDGETS, deployment, named
from support.clusters.undo import ALL_CONSENTS, config_map, killed_after, secret
from support.waiting import until
from wherry.api import kinds as k
from wherry.api.kinds import CONFIG_MAP
from wherry.control.explanation import Ref
from wherry.undo.displacement import describe_held_object
from wherry.undo.plan import make_plan, wanted_secrets
from wherry.undo.ready_wait import wait_until_ready
from wherry.undo.secret_values import SecretValueSearch
from wherry.undo.state_reader import read_undo_state
from wherry.undo.user_written_fields import REPLACING
from wherry.undo.write import PlanWriter

WAIT = ("--wait", "--timeout=120")


def run_printed(shop, text, before, *more, code=0):
    """Run the `wherry undo` that follows the words `before`."""
    found = re.search(rf"{before}.*?wherry undo (.*)", text)
    assert found, text
    return shop.undo(*shlex.split(found[1]), *more, code=code)


def pod_uids(shop, app):
    pods = shop.client.list("pods", namespace=shop.name)
    return {p["metadata"]["uid"] for p in pods if p["metadata"]["name"].startswith(app)}


@pytest.fixture
def database(shop):
    shop.define()
    with running_operator(shop) as running:
        yield running


def deploy_database(shop, database):
    git = Repository(shop, [application("web", password="pg-app"), shop.widget("pg", instances=2)])
    git.apply()
    database.wait()
    database.switch_over("pg-1", "pg-2")
    for name in ("pg-1", "pg-2"):
        write_rows(shop, name, f"rows of {name}")
    shop.client.wait("deploy/web", "condition=Available", namespace=shop.name)
    return git


def revert(git, database):
    until(lambda: not (git.shop.get("pvc/pg-1") or git.shop.get("pvc/pg-2")), "the PVCs' end")
    git.apply()
    database.wait()
    write_rows(git.shop, "pg-1", "written since")
    git.shop.client.wait("deploy/web", "condition=Available", namespace=git.shop.name)


def assert_database_is_back(shop, database, password):
    assert database.status == {"primary": "pg-2", "ready": True}
    assert [read_rows(shop, n) for n in ("pg-1", "pg-2")] == ["rows of pg-1", "rows of pg-2"]
    assert password_of(shop, "pg-app") == password


def test_database_that_git_has_recreated_empty_gets_its_rows_and_password(shop, database):
    git = deploy_database(shop, database)
    password = password_of(shop, "pg-app")
    git.prune()
    revert(git, database)
    generated = password_of(shop, "pg-app")
    web = pod_uids(shop, "web")
    volume = volume_of(shop, "pg-1")["metadata"]["name"]

    plan = shop.undo("", "--allow=access", code=3)
    assert re.search(r"refill \S+/pg-2\n.*\n +with the files that node \S+ keeps until", plan)
    assert "with its values from the store" in plan
    assert (read_rows(shop, "pg-1"), password_of(shop, "pg-app")) == ("written since", generated)
    (documented,) = steps(text_of("undo.md#i-deleted-something"))
    printed = shop.undo(*documented.command.replace("shop", shop.name).split()[2:], *WAIT)

    assert documented.fits(printed), printed
    assert_database_is_back(shop, database, password)
    assert not web & pod_uids(shop, "web")  # they had read the generated password
    assert password_of(shop, re.search(r"in secret/(\S+)", printed)[1]) == generated
    assert shop.get(f"pv/{volume}")["spec"]["persistentVolumeReclaimPolicy"] == "Retain"
    assert shop.client.list("secrets", namespace=shop.name, labels="wherry.io/displaced")
    assert volume in shop.run("volume", "list", "--kept").text
    database.switch_over("pg-2", "pg-1")
    assert "Nothing to do" in shop.undo("", *ALL_CONSENTS)


def test_operator_adopts_the_pvcs_of_a_pruned_object(shop, database):
    git = deploy_database(shop, database)
    password = password_of(shop, "pg-app")
    git.prune("Widget", "Deployment")
    assert "Flux has pruned the objects" in shop.undo(database.what, *WAIT)
    assert_database_is_back(shop, database, password)
    assert shop.get("deploy/web")


@pytest.mark.release
@pytest.mark.parametrize("writes", range(1, 42, 4))
def test_undo_that_is_killed_while_it_recreates_a_database_continues(shop, database, writes):
    git = deploy_database(shop, database)
    password = password_of(shop, "pg-app")
    git.prune()
    revert(git, database)
    web = pod_uids(shop, "web")
    words = shop.words("undo", f"ns/{shop.name}", "--yes", *ALL_CONSENTS)
    killed = subprocess.run(killed_after(writes, *words), capture_output=True, check=False)
    assert killed.returncode in (0, -9), killed.stdout.decode()
    git.apply()
    shop.undo("", *ALL_CONSENTS, *WAIT)
    assert_database_is_back(shop, database, password)
    assert not web & pod_uids(shop, "web")
    shop.client.delete(f"ns/{shop.name}")


def give_up(shop, printed):
    remedy = shlex.split(re.search(r"To give up instead: (.*)", printed)[1])
    subprocess.run([program(NEWEST), *remedy[1:], f"--kubeconfig={shop.kubeconfig}"], check=True)


def test_giving_up_keeps_the_finalizer_of_the_operator(shop):
    held = named("ConfigMap", "held")
    finalizers = held["metadata"]["finalizers"] = ["example.com/cleanup", REPLACING]
    shop.apply(held)
    give_up(shop, describe_held_object(Ref(CONFIG_MAP, "held", shop.name), finalizers))
    assert shop.get("configmap/held")["metadata"]["finalizers"] == ["example.com/cleanup"]


def test_operator_stays_stopped_while_one_of_its_pvcs_cannot_be_restored(shop, database):
    git = deploy_database(shop, database)
    git.prune("Widget")
    revert(git, database)
    shop.apply(
        named(
            "LimitRange",
            "small",
            spec={"limits": [{"type": "PersistentVolumeClaim", "max": {"storage": "1Mi"}}]},
        )
    )
    printed = shop.undo(database.what, *ALL_CONSENTS, code=3)
    git.apply()
    assert "deletionTimestamp" in shop.get(database.what)["metadata"]
    assert len(kept_volumes(shop)) == 2
    give_up(shop, printed)
    assert shop.get(database.what) is None


def test_data_of_the_first_of_two_prunes_is_named_with_its_command(shop):
    git = Repository(shop, [claim("notes"), application("notes", "notes")])
    for rows in ("first", "second"):
        git.apply()
        write_rows(shop, "notes", rows)
        git.prune()
    shop.undo()
    assert read_rows(shop, "notes") == "second"
    printed = shop.undo()
    assert "Nothing to do" not in printed
    run_printed(shop, printed, "has its data in the files", *ALL_CONSENTS)
    assert read_rows(shop, "notes") == "first"
    assert [each.displaced for each in kept_volumes(shop)] == [True]


def test_pvc_of_a_former_namespace_returns_only_with_an_administrators_consent(shop, tmp_path):
    git = Repository(shop, [stateful_set("db")])
    git.apply()
    volume = retain(shop, "data-db-0")
    git.prune()
    git.apply()
    volume_of(shop, "data-db-0")
    carol = shop.add_user(f"carol-{shop.name}", "admin", tmp_path / "carol")
    assert volume not in shop.undo("pvc/data-db-0", *ALL_CONSENTS, code=2, kubeconfig=carol)
    printed = shop.undo("pvc/data-db-0", "--allow=replace-data", code=3)
    assert "it needs --allow access" in printed
    run_printed(shop, printed, "need a consent")
    assert volume_of(shop, "data-db-0")["metadata"]["name"] == volume


def test_user_gets_the_kept_files_of_a_pvc_that_a_scale_down_has_deleted(shop, tmp_path):
    bob = shop.add_user(f"bob-{shop.name}", "edit", tmp_path / "bob")
    shop.apply(stateful_set("db", 2, whenScaled="Delete"))
    write_rows(shop, "data-db-1", "rows")
    shop.patch("sts/db", {"spec": {"replicas": 1}})
    until(lambda: kept_volumes(shop), "the kept files")
    plan = run_printed(shop, shop.undo("sa/default", code=2), "has its data in", "--dry-run")
    assert "create persistentvolumeclaim/data-db-1" in plan
    shop.undo("sts/db", *WAIT, kubeconfig=bob)
    assert read_rows(shop, "data-db-1") == "rows"


def test_pruned_static_volume_returns_and_no_other_is_taken(shop, tmp_path):
    shop.apply(static_volume(shop, "music", tmp_path)[0])
    git = Repository(shop, static_volume(shop, "photos", tmp_path))
    git.apply()
    write_rows(shop, "photos", "pictures")
    git.prune()
    assert f"with its retained volume {shop.name}-photos" in shop.undo()
    git.apply()  # which another volumeName would fail
    assert read_rows(shop, "photos") == "pictures"
    git.prune("Namespace")
    git.apply()  # the volume is Released, and the new PVC cannot bind it
    shop.undo("", "--allow=access")
    assert shop.get("pvc/photos")["status"]["phase"] == "Bound"
    assert "claimRef" not in shop.get(f"pv/{shop.name}-music")["spec"]


def test_what_owners_and_a_finalizer_have_deleted_returns_first(shop):
    shop.define()
    what = f"widgets.{shop.group}/db"
    widget = shop.widget("db")
    widget["metadata"]["finalizers"] = ["example.com/cleanup"]
    shop.apply(widget, secret("generated", "hunter2"), secret("revoked", "leaked"))
    shop.apply(owned(stateful_set("db", whenDeleted="Delete"), shop.get(what)))
    shop.apply(owned(config_map("state", node="3"), shop.get(what)))
    write_rows(shop, "data-db-0", "rows")
    shop.client.delete(what, namespace=shop.name)
    send(shop, "operator", "DELETE", secret("generated", ""))
    shop.delete("secret/revoked")
    widget["metadata"]["finalizers"] = None
    send(shop, "operator", "PATCH", widget)

    printed = shop.undo(what)

    assert (read_rows(shop, "data-db-0"), password_of(shop, "generated")) == ("rows", "hunter2")
    assert printed.index("data-db-0") < printed.index("create widget/db")
    assert shop.get("secret/revoked") is None
    run_printed(shop, printed, "If it held state")
    assert shop.get("cm/state")["data"] == {"node": "3"}


def test_namespace_with_a_controller_is_restored(shop):
    shop.client.apply(WIDGETS.replace("example.com", shop.group).replace("Namespaced", "Cluster"))
    what = f"widgets.{shop.group}/team"
    shop.apply(shop.widget("team"), config_map("notes"))
    shop.apply(owned(named("Namespace", shop.name), shop.get(what)))
    shop.delete(what)
    run_printed(shop, shop.undo(what, code=3), "an undo of its own")
    assert shop.get("cm/notes")
    assert shop.get(f"ns/{shop.name}")["metadata"]["ownerReferences"][0]["name"] == "team"


def test_mistake_is_taken_back_and_an_operators_later_annotation_is_named(shop):
    shop.define()
    what = f"widgets.{shop.group}/w"
    widget = shop.widget("w")
    shop.apply(shop.widget("w", size=1))
    send(shop, "operator", "PATCH", widget | {"metadata": {"name": "w", "finalizers": ["a.io/b"]}})
    shop.apply(shop.widget("w", size=5))
    shop.patch(what, {"metadata": {"finalizers": None}})
    send(shop, "operator", "PATCH", widget | {"metadata": {"name": "w", "annotations": {"a": "b"}}})
    assert re.search("Passed over.* changed metadata.annotations", shop.undo(what))
    meta, spec = map(shop.get(what).get, ("metadata", "spec"))
    assert (meta["finalizers"], meta["annotations"], spec) == (["a.io/b"], {"a": "b"}, {"size": 5})
    history = re.search(r"give --to a time from 'wherry (.*)'", shop.undo(what))[1]
    assert "size: 5" in shop.run(*shlex.split(history)).text


def test_dead_conversion_webhook_does_not_stop_the_undo_of_its_namespace(shop):
    shop.define()
    shop.apply(shop.widget("w", size=1), deployment("operator", 0))
    crd = f"crd/widgets.{shop.group}"
    (v1,) = shop.get(crd)["spec"]["versions"]
    service = {"service": {"namespace": shop.name, "name": "none"}}
    webhook = {"conversionReviewVersions": ["v1"], "clientConfig": service}

    def store_as(stored):
        versions = [v1 | {"name": name, "storage": name == stored} for name in ("v1", "v2")]
        conversion = {"strategy": "Webhook", "webhook": webhook}
        shop.patch(crd, {"spec": {"versions": versions, "conversion": conversion}})
        then = shop.now()
        shop.delete("deploy/operator")
        return then

    try:
        shop.undo("", "--to", store_as("v1"))
        printed = shop.undo("", "--to", store_as("v2"), code=3)
        assert f"widgets.{shop.group}: its objects cannot be read" in printed
        assert shop.get("deploy/operator")
    finally:
        shop.patch(crd, {"spec": {"conversion": {"strategy": "None", "webhook": None}}})


def test_workload_that_is_not_ready_again_is_explained(shop):
    shop.apply(deployment("web", 1))
    shop.client.wait("deploy/web", "condition=Available", namespace=shop.name)
    shop.delete("deploy/web")
    shop.apply(named("ResourceQuota", "no-pods", spec={"hard": {"pods": "0"}}))
    until(lambda: shop.get("quota/no-pods").get("status"), "the quota's status")
    printed = shop.undo("deploy/web", "--timeout=0.1")
    assert "restored, but not all are ready" in printed
    assert "Not ready after 0.1 s: deployment/web" in printed
    until(lambda: "no-pods" in shop.undo("deploy/web", "--wait", code=4), "why's answer")


@pytest.mark.parametrize(
    ("meta", "said"),
    [
        ({"labels": {"kustomize.toolkit.fluxcd.io/name": "apps"}}, "Flux takes this back"),
        (
            {"annotations": {"argocd.argoproj.io/tracking-id": "apps:/ConfigMap:a/a"}},
            "Argo CD takes this back",
        ),
    ],
)
def test_plan_says_that_git_takes_the_undo_back(shop, meta, said):
    for value in "12":
        shop.apply(config_map("a", v=value) | {"metadata": {"name": "a", **meta}})
    assert said in shop.undo("cm/a", "--dry-run")
    send(shop, "argocd-application-controller", "DELETE", config_map("a"))
    assert "Revert the commit" in shop.undo("cm/a", "--dry-run")


def test_pvc_that_flux_has_replaced_by_force_keeps_the_spec_from_git(shop):
    git = Repository(shop, [claim("notes"), application("notes", "notes")])
    git.apply()
    volume = retain(shop, "notes")
    git.prune()
    git.objects[1]["spec"]["accessModes"] = ["ReadWriteOncePod"]
    git.objects[0]["metadata"]["labels"]["kustomize.toolkit.fluxcd.io/name"] = "renamed"
    git.apply()
    volume_of(shop, "notes")
    assert "update namespace" not in shop.undo("", *ALL_CONSENTS)
    git.apply()  # an immutable field of the past would fail this
    assert volume_of(shop, "notes")["metadata"]["name"] == volume


def test_secret_that_an_operator_overwrites_at_once_is_not_called_restored(shop):
    definition = WIDGETS.replace("example.com", "cert-manager.io")
    shop.client.apply(
        definition.replace("widget", "certificaterequest").replace("Widget", "CertificateRequest")
    )

    def of_certificate(obj, name):
        obj["metadata"]["annotations"] = {"cert-manager.io/certificate-name": name}
        return obj

    for name in ("ca", "other"):
        shop.apply(of_certificate(named("CertificateRequest", name, "cert-manager.io/v1"), name))
    for key in ("first", "second"):
        shop.apply(of_certificate(secret("ca", key), "ca"))

    async def undo(api):
        state = await read_undo_state(api, Ref(k.SECRET, "ca", shop.name), "", print)
        search = SecretValueSearch(wanted_secrets(state), print)
        await search.run(api, shop.directory, (), state.time)
        state.secrets = search.found
        plan = make_plan(state)
        await (writer := PlanWriter(api, plan, print)).perform(plan.steps)
        await asyncio.to_thread(send, shop, "operator", "PATCH", secret("ca", "third"))
        await wait_until_ready(api, writer, (), 0, print)
        return writer

    writer = with_api(shop.kubeconfig, undo)

    assert not writer.done
    assert "overwritten by operator" in str(writer.failed)
    saved = [password_of(shop, each.rpartition("/")[2]) for each in writer.set_aside]
    assert saved == ["second", "first"]
    requests = shop.client.list("certificaterequests", namespace=shop.name)
    assert [each["metadata"]["name"] for each in requests] == ["other"]
