"""What the dashboard writes is what the user saw: once, whole, and beside the changes of others."""

import re
from contextlib import ExitStack
from dataclasses import replace
from random import Random
from urllib.parse import urlsplit

import pytest
import yaml
from playwright.sync_api import expect

from support.clusters.kit import WIDGETS, deployment, named
from support.dashboard import (
    BROKEN_SOCKET,
    cable_to,
    dashboard,
    editor_text,
    go,
    kubeconfig_through,
    paste,
    press,
    tab,
)
from support.dashboard_edits import play_concurrent_edit
from support.dashboard_fixtures import RBAC, binding
from support.search import sized
from support.waiting import until

pytestmark = pytest.mark.needs("chromium-headless-shell")


def review(page):
    return page.locator(".w-review")


def outcomes(page):
    return page.locator(".w-outcome .w-badge")


def change_text(page, old, new):
    text = editor_text(page)
    assert old in text
    paste(page, text.replace(old, new))


def save(page):
    press(page, "Dry run")
    press(page, "Save")
    expect(page.locator(".cm-content")).to_have_count(0)


def deploy_yaml(page, space, objects):
    go(page, f"/deploy?ns={space}&by=yaml")
    paste(page, yaml.safe_dump_all(objects))
    press(page, "Dry run")


# The text that is written


def lose_messages(page, cable, act):
    """Let all that `act` sends be lost with its connection, and wait for the next connection."""
    before = (cable.swallowed, page.evaluate("socket.id"))
    cable.dropping = True
    act()
    until(lambda: cable.swallowed > before[0], "a lost message")
    cable.reset()
    page.wait_for_function("old => socket.connected && socket.id !== old", arg=before[1])


@pytest.fixture(scope="module")
def forwarded(browser, served):
    """Yield a page behind a forwarder, and the forwarder."""
    with cable_to(served.origin) as cable:
        far = replace(served, origin=f"http://127.0.0.1:{cable.own_port}")
        with tab(browser, far, "/kinds", expected_error=BROKEN_SOCKET) as page:
            yield page, cable


@pytest.mark.parametrize("seed", range(sized(1, release=3)))
def test_only_the_editors_text_is_saved_after_lost_messages(cluster, space, forwarded, seed):
    page, cable = forwarded
    random = Random(seed)
    data = {"host": "db-a", "url": "https://example.com/path"}
    cluster.apply(named("ConfigMap", "c", data=data), namespace=space)
    go(page, f"/configmaps/{space}/c?tab=edit")
    page.wait_for_selector(".cm-line span")  # the editor's scripts come through the forwarder too

    def type_something():
        page.locator(".cm-line", has_text=f"{random.choice(['host', 'url'])}:").click()
        page.keyboard.press("End")
        page.keyboard.press("Backspace")
        page.keyboard.type("".join(random.choices("xyzü", k=random.randint(2, 4))))

    for _ in range(2):
        lose_messages(page, cable, type_something)
        type_something()
    press(page, "Dry run")
    expect(outcomes(page)).to_have_text("will be configured")

    lose_messages(page, cable, type_something)  # the process still knows the reviewed text
    page.get_by_role("button", name="Save").dispatch_event("click")
    expect(review(page)).to_contain_text("Begin with a dry run")
    assert cluster.get("cm/c", namespace=space)["data"] == data

    shown = yaml.safe_load(editor_text(page))["data"]
    save(page)
    assert cluster.get("cm/c", namespace=space)["data"] == shown


def test_scale_takes_the_number_in_sight_after_a_lost_message(cluster, space, forwarded):
    page, cable = forwarded
    cluster.apply(deployment("web"), namespace=space)
    go(page, f"/deployments.apps/{space}/web")
    press(page, "Scale")
    field = page.get_by_label("Replicas")
    expect(field).to_be_focused()
    lose_messages(page, cable, lambda: field.fill("2"))
    field.press("Enter")
    expect(page.locator(".w-prompt")).to_have_count(0)
    assert cluster.get("deploy/web", namespace=space)["spec"]["replicas"] == 2


def test_a_large_paste_is_deployed_whole_and_a_huge_one_is_refused_aloud(cluster, space, page):
    deploy_yaml(page, space, [named("ConfigMap", "former")])
    expect(outcomes(page)).to_have_text("will be created")
    large = [named("ConfigMap", name, data={"v": "x" * 550_000}) for name in "ab"]
    paste(page, yaml.safe_dump_all(large))
    expect(page.get_by_role("button", name="Deploy")).to_be_disabled()
    press(page, "Dry run")
    press(page, "Deploy")
    expect(page.locator("h1")).to_have_text("a")
    names = {each["metadata"]["name"] for each in cluster.get("configmaps", namespace=space)}
    assert names - {"kube-root-ca.crt"} == {"a", "b"}

    go(page, f"/deploy?ns={space}&by=yaml")
    paste(page, f"# {'x' * 98}\n" * 53_000)
    expect(page.locator(".w-toast", has_text="larger than 5 MB").first).to_be_visible()
    expect(page.get_by_role("alert").filter(has_text="no room to keep")).to_be_visible()


# The changes of others


def test_concurrent_edits_end_as_with_kubectl_edit_or_ask(cluster, kubectl, page, tmp_path):
    cluster.apply(WIDGETS)
    seeds = range(sized(4, release=20))
    asked = [seed for seed in seeds if play_concurrent_edit(page, kubectl, seed, tmp_path)]
    print(f"the editor asked in {len(asked)} of {len(seeds)} stories")
    assert len(asked) < len(seeds) / 2


def test_removing_the_last_key_keeps_one_that_was_added_meanwhile(cluster, space, page):
    cluster.apply(named("ConfigMap", "c", data={"a": "1"}), namespace=space)
    go(page, f"/configmaps/{space}/c?tab=edit")
    change_text(page, "  a: '1'\n", "")
    cluster.patch("cm/c", {"data": {"theirs": "2"}}, namespace=space)
    save(page)
    assert cluster.get("cm/c", namespace=space)["data"] == {"theirs": "2"}


def test_one_of_two_ports_with_the_same_number_is_edited(cluster, space, page):
    ports = [
        {"name": p.lower(), "port": 53, "protocol": p, "targetPort": 53} for p in ("TCP", "UDP")
    ]
    cluster.apply(named("Service", "dns", spec={"ports": ports}), namespace=space)
    go(page, f"/services/{space}/dns?tab=edit")
    change_text(page, "name: udp", "name: second")
    save(page)
    ports[1]["name"] = "second"
    assert cluster.get("svc/dns", namespace=space)["spec"]["ports"] == ports


def test_a_secrets_key_in_both_fields_is_refused(cluster, space, page):
    cluster.apply(named("Secret", "s", stringData={"a": "one"}), namespace=space)
    go(page, f"/secrets/{space}/s?tab=edit")
    press(page, "Show values")
    change_text(page, "stringData:", "data: {a: dHdv}\nstringData:")
    press(page, "Dry run")
    expect(review(page)).to_contain_text("The key a is in data and in stringData")


# Drafts


def test_an_edit_outlasts_the_replacement_of_its_object(cluster, kubectl, space, page):
    manifest = yaml.safe_dump(named("ConfigMap", "c", data={"a": "old"}))
    kubectl("create", "-f", "-", stdin=manifest)
    go(page, f"/configmaps/{space}/c?tab=edit")
    change_text(page, "a: old", "a: mine")
    kubectl("delete", "cm/c")
    expect(page.locator(".w-view")).to_contain_text(re.compile("Not found.*a: mine"))
    kubectl("create", "-f", "-", stdin=manifest)
    page.reload()
    press(page, "Dry run")
    expect(review(page)).to_contain_text("another one has its name now")
    press(page, "Keep my values")
    press(page, "Save")
    cluster.wait("cm/c", lambda found: found["data"] == {"a": "mine"}, namespace=space)


@pytest.mark.release
def test_each_tab_keeps_its_own_drafts_also_through_a_restart(cluster, space, browser):
    with ExitStack() as first_run, ExitStack() as tabs:
        served = first_run.enter_context(dashboard(cluster.kubeconfig))
        path = f"/deploy?ns={space}"
        page = tabs.enter_context(tab(browser, served, path, expected_error=BROKEN_SOCKET))
        page.get_by_label("Image", exact=True).fill("nginx")
        page.get_by_role("link", name="YAML").click()
        paste(page, "# first tab")
        page.get_by_role("link", name="Form").click()
        expect(page.get_by_label("Image", exact=True)).to_have_value("nginx")

        other = page.context.new_page()
        other.goto(f"{served.origin}{path}&by=yaml")
        assert editor_text(other) == ""
        paste(other, yaml.safe_dump(named("ConfigMap", "other")))
        press(other, "Dry run")
        press(other, "Deploy")
        expect(other.locator("h1")).to_have_text("other")
        other.go_back()
        assert editor_text(other) == ""

        first_run.close()
        with dashboard(cluster.kubeconfig, port=urlsplit(served.origin).port) as again:
            expect(page.locator("body")).to_contain_text("it still has your unsaved text")
            other.goto(again.url("/kinds"))
            expect(page.get_by_label("Image", exact=True)).to_have_value("nginx")
            page.get_by_role("link", name="YAML").click()
            assert editor_text(page) == "# first tab"


# Deploy


@pytest.fixture(scope="module")
def slow(cluster, browser, tmp_path_factory):
    """Yield a page whose dashboard reaches the API server through a forwarder, and that."""
    with cable_to(cluster.server) as cable:
        kubeconfig = kubeconfig_through(cable, cluster.kubeconfig, tmp_path_factory.mktemp("slow"))
        with dashboard(kubeconfig) as served, tab(browser, served, "/kinds") as page:
            yield page, cable
            cable.holding = False


def test_a_deploy_runs_to_its_end_after_its_page_is_left(cluster, space, slow):
    page, cable = slow
    deploy_yaml(page, space, [named("ConfigMap", f"c{number}") for number in range(80)])
    expect(outcomes(page)).to_have_count(80)
    cable.holding = True
    press(page, "Deploy")
    page.locator(".w-nav").get_by_text("Pods").click()
    notice = page.locator(".w-operation")
    try:
        expect(notice).to_contain_text("Waiting for the API server")
    finally:
        cable.holding = False
    expect(notice).to_contain_text("80 of 80 objects are applied. Done.")
    assert len(cluster.get("configmaps", namespace=space)) == 81
    press(notice, "Dismiss")
    expect(notice).to_have_count(0)


def test_objects_that_need_earlier_ones_of_their_manifest_are_deployed(cluster, space, page):
    def whatsits(*fields):
        spec = {"type": "object", "properties": {name: {"type": "string"} for name in fields}}
        (definition,) = yaml.safe_load_all(WIDGETS.replace("idget", "hatsit").replace("wg", "wt"))
        schema = {"type": "object", "properties": {"spec": spec}}
        definition["spec"]["versions"][0]["schema"] = {"openAPIV3Schema": schema}
        return definition

    deploy_yaml(page, space, [whatsits("old")])
    press(page, "Deploy")
    expect(page.locator("h1")).to_have_text("whatsits.example.com")
    pod = {"serviceAccountName": "robot", "containers": [{"name": "c", "image": "a"}]}
    whatsit = named("Whatsit", "w", "example.com/v1", spec={"new": "1"})
    objects = [named("ServiceAccount", "robot"), named("Pod", "p", spec=pod), whatsit]
    deploy_yaml(page, space, [*objects, whatsits("old", "new")])
    expect(outcomes(page)).to_have_text(
        ["will be configured", "will be created", "unchecked", "unchecked"]
    )
    press(page, "Deploy")
    expect(page.locator(".w-toast", has_text="4 objects are applied")).to_be_visible()
    assert cluster.get("whatsits/w", namespace=space)["spec"] == {"new": "1"}
    assert cluster.get("pod/p", namespace=space)
    cluster.delete("pod/p", namespace=space)  # or a later drain would ask about it


def test_form_and_yaml_are_one_field_manager_and_force_is_offered_only_if_it_helps(
    cluster, space, page
):
    go(page, f"/deploy?ns={space}")
    for label, value in {"Name": "web", "Image": "nginx"}.items():
        page.get_by_label(label, exact=True).fill(value)
    expect(page.locator(".w-command")).to_contain_text("--field-manager=wherry-dashboard")
    press(page, "Dry run")
    press(page, "Deploy")
    expect(page.locator("h1")).to_have_text("web")

    scaled = deployment("web", 2) | {"metadata": {"name": "web", "labels": {"app": "web"}}}
    deploy_yaml(page, space, [scaled])
    expect(outcomes(page)).to_have_text("will be configured")
    force = page.get_by_role("button", name="Force, and take")
    cluster.patch("deploy/web", {"spec": {"replicas": 3}}, namespace=space)
    press(page, "Dry run")
    force.click()
    expect(outcomes(page)).to_have_text("will be configured")
    scaled["metadata"]["resourceVersion"] = "1"
    scaled["spec"]["replicas"] = 3
    deploy_yaml(page, space, [scaled])
    expect(review(page)).to_contain_text("Remove metadata.resourceVersion")
    expect(force).to_have_count(0)


def test_a_user_who_may_write_only_config_maps_deploys_them(cluster, space, browser):
    rule = {"apiGroups": [""], "resources": ["configmaps"], "verbs": ["*"]}
    role = named("Role", "maps", f"{RBAC}/v1", rules=[rule])
    cluster.apply(role, binding("carl", "maps", of="Role"), namespace=space)
    kubeconfig = cluster.kubeconfig_for("carl", namespace=space)
    with dashboard(kubeconfig) as served, tab(browser, served, "/configmaps") as page:
        page.locator(".w-nav").get_by_text("Deploy", exact=True).click()
        paste(page, yaml.safe_dump_all([named("ConfigMap", "c"), deployment("web")]))
        press(page, "Dry run")
        expect(outcomes(page)).to_have_text(["will be created", "refused"])
        paste(page, yaml.safe_dump(named("ConfigMap", "c")))
        press(page, "Dry run")
        press(page, "Deploy")
        expect(page.locator("h1")).to_have_text("c")


# Buttons


def test_a_double_click_opens_one_dialog_and_acts_once(cluster, space, page):
    daemons = deployment("agent") | {"kind": "DaemonSet"}
    daemons["spec"] |= {"updateStrategy": {"type": "OnDelete"}}
    del daemons["spec"]["replicas"]
    cluster.apply(daemons, namespace=space)
    go(page, f"/daemonsets.apps/{space}/agent")
    dialog = page.locator(".w-prompt")
    restart = page.locator(".w-heading").get_by_role("button", name="Restart")
    for open_twice in (
        restart.dblclick,
        lambda: restart.dblclick(delay=200),  # the second click lands on the backdrop
        lambda: restart.evaluate("button => { button.click(); button.click() }"),
    ):
        cluster.patch(
            "ds/agent",
            {"spec": {"template": {"metadata": {"annotations": None}}}},
            namespace=space,
        )
        before = cluster.get("ds/agent", namespace=space)["metadata"]["generation"]
        open_twice()
        expect(dialog).to_contain_text(["No pod is replaced until you delete it"])
        dialog.get_by_role("button", name="Restart").dblclick()
        expect(dialog).to_have_count(0)
        assert cluster.get("ds/agent", namespace=space)["metadata"]["generation"] == before + 1


@pytest.mark.parametrize("is_replaced", [False, True], ids=["deleted", "replaced"])
def test_run_now_refuses_a_cron_job_that_is_gone(cluster, space, page, is_replaced):
    pod = {"spec": {"restartPolicy": "Never", "containers": [{"name": "c", "image": "a"}]}}
    spec = {"schedule": "0 0 1 1 *", "jobTemplate": {"spec": {"template": pod}}}
    cron_job = named("CronJob", "nightly", "batch/v1", spec=spec)
    cluster.apply(cron_job, namespace=space)
    go(page, f"/cronjobs.batch/{space}/nightly")
    press(page, "Run now")
    dialog = page.locator(".w-prompt")
    expect(dialog).to_be_visible()
    cluster.delete("cronjob/nightly", namespace=space)
    if is_replaced:
        cluster.apply(cron_job, namespace=space)
    press(dialog, "Run now")
    expect(dialog.get_by_role("alert")).to_contain_text("deleted" if is_replaced else "not found")
    press(dialog, "Cancel")
    assert cluster.get("jobs", namespace=space) == []


def test_a_sent_request_offers_no_cancel_and_reports_its_end(cluster, space, slow):
    page, cable = slow
    cluster.apply(named("ConfigMap", "c"), namespace=space)
    go(page, f"/configmaps/{space}/c")
    press(page, "Delete")
    dialog = page.locator(".w-prompt")
    expect(dialog).to_be_visible()
    cable.holding = True
    try:
        press(dialog, "Delete")
        expect(dialog.get_by_text("cannot be recalled")).to_be_visible()
        expect(dialog.get_by_role("button", name="Cancel")).to_have_count(0)
        press(dialog, "Close")
        expect(page.locator(".w-operation")).to_contain_text("Delete ConfigMap c: Waiting")
    finally:
        cable.holding = False
    expect(page.locator(".w-operation")).to_contain_text("Delete ConfigMap c: Done.")
    press(page, "Dismiss")


def test_a_drain_names_a_refused_pod_evicts_the_others_and_notices_a_late_one(cluster, space, page):
    def on_the_node(name):
        workload = deployment(name)
        workload["spec"]["template"]["spec"]["nodeSelector"] = {"kubernetes.io/hostname": "node-1"}
        return workload

    budget = {"maxUnavailable": 1, "selector": {"matchLabels": {"app": "a-twice"}}}
    budgets = [named("PodDisruptionBudget", name, "policy/v1", spec=budget) for name in "xy"]
    cluster.apply(on_the_node("a-twice"), on_the_node("b-free"), budgets, namespace=space)
    for name in ("a-twice", "b-free"):
        cluster.wait(f"deploy/{name}", "condition=Available", namespace=space)
    go(page, "/nodes/node-1")
    press(page, "Drain")
    dialog = page.locator(".w-prompt")
    expect(dialog).to_contain_text("b-free")
    bare = {"nodeName": "node-1", "containers": [{"name": "c", "image": "a"}]}
    cluster.apply(named("Pod", "late", spec=bare), namespace=space)
    dialog.get_by_role("checkbox", name="without a controller").click()
    press(dialog, "Drain")
    expect(dialog.get_by_role("alert")).to_contain_text(f"not evicted: {space}/a-twice-")
    expect(dialog.locator("tr", has_text="a-twice")).to_contain_text("more than one")
    for name in ("b-free", "late"):
        expect(dialog.locator("tr", has_text=f"/{name}")).to_contain_text(
            re.compile("\\w+evicted$")
        )
    press(dialog, "Cancel")
    cluster.patch("node/node-1", {"spec": {"unschedulable": None}})
