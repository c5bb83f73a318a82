"""The dashboard's main pages and its writes on the real kube-apiserver and its controllers."""

import base64
import json
import re
import time

import jwt
import pytest
import yaml
from playwright.sync_api import expect

from support.clients.kubectl_session import NEWEST, program
from support.clusters.kit import WIDGETS, deployment, named
from support.clusters.lab import Kubectl
from support.dashboard import dashboard, editor_text, go, paste, press, tab
from support.dashboard_edits import play_concurrent_edit
from support.dashboard_fixtures import binding
from support.search import sized
from support.waiting import until
from support.why.kubernetes import kubernetes
from wherry.pki.service_account_keys import parse_signing_keys

pytestmark = [pytest.mark.release, pytest.mark.needs("chromium-headless-shell")]


@pytest.fixture(scope="module")
def directory(tmp_path_factory):
    return tmp_path_factory.mktemp("kubernetes")


@pytest.fixture(scope="module")
def world(directory):
    with kubernetes(directory) as world:
        until(lambda: world.client.get("serviceaccounts"), "the controller manager")
        yield world


@pytest.fixture(scope="module")
def page(world, browser):
    with dashboard(world.client.kubeconfig) as served, tab(browser, served, "/kinds") as page:
        yield page


def test_an_app_is_deployed_shown_scaled_and_deleted(world, page):
    web = deployment("web", 2, ports=[{"containerPort": 80}])
    service = named("Service", "web", spec={"selector": {"app": "web"}, "ports": [{"port": 80}]})
    spec = {"serviceAccountName": "robot", "containers": [{"name": "c", "image": "a"}]}
    objects = [web, service, named("ServiceAccount", "robot"), named("Pod", "bare", spec=spec)]
    go(page, "/deploy?ns=default&by=yaml")
    paste(page, yaml.safe_dump_all(objects))
    press(page, "Dry run")
    expect(page.locator(".w-outcome .w-badge")).to_have_text(
        [*["will be created"] * 3, "unchecked"]
    )
    press(page, "Deploy")
    expect(page.locator(".w-tree")).to_contain_text("ReplicaSet")

    def are_all_running():
        world.tick()
        return [pod["status"]["phase"] for pod in world.client.get("pods")] == ["Running"] * 3

    until(are_all_running, "the pods")
    for url, shown in {
        "/": "Nothing is wrong",
        "/pods?q=app+in+(web)": "2 of 3",
        "/events": "Scheduled",
        "/kinds": "PodDisruptionBudgets",
        "/nodes/node-1": "Allocatable",
        "/services/default/web": "web-",
        "/inside/packet": "reaches",
        "/releases": "No releases",
        "/deployments.apps/default/web?tab=events": "Scaled up",
        "/deployments.apps/default/web?tab=metrics": "This cluster has no metrics",
        "/deployments.apps/default/web?tab=logs": "last 1,000 lines",
        "/deployments.apps/default/web?tab=yaml": "replicas: 2",
    }.items():
        go(page, url)
        expect(page.locator(".w-view"), url).to_contain_text(shown)
    press(page, "Scale")
    page.get_by_label("Replicas").fill("1")
    page.keyboard.press("Enter")
    expect(page.locator(".w-yaml")).to_contain_text(re.compile(r"spec:\s*replicas: 1"))
    world.client.delete("deploy/web")
    expect(page.locator(".w-view")).to_contain_text("Not found")


def test_concurrent_edits_on_kubernetes_end_as_with_kubectl_edit(world, page, tmp_path):
    kubectl = Kubectl(program(NEWEST), str(world.client.kubeconfig), "default")
    kubectl("create", "-f", "-", stdin=WIDGETS)
    until(lambda: kubectl.printed("get", "widgets.example.com", "-o", "json"), "the kind Widget")
    for seed in range(sized(4, release=10)):
        play_concurrent_edit(page, kubectl, seed, tmp_path)


def test_a_budgets_selector_is_replaced_as_the_editor_shows_it(world, page):
    spec = {"minAvailable": 1, "selector": {"matchLabels": {"a": "x", "b": "x"}}}
    world.client.apply(named("PodDisruptionBudget", "b", "policy/v1", spec=spec))
    go(page, "/poddisruptionbudgets.policy/default/b?tab=edit")
    paste(page, editor_text(page).replace("b: x", "c: x"))
    press(page, "Dry run")
    press(page, "Save")
    wanted = {"matchLabels": {"a": "x", "c": "x"}}
    world.client.wait("pdb/b", lambda found: found["spec"]["selector"] == wanted)


def test_an_edit_outlasts_an_expiring_token(world, directory, browser, tmp_path):
    client = world.client
    for name in ("first", "ann"):
        grant = binding(f"system:serviceaccount:default:{name}", "edit")
        client.apply(named("ServiceAccount", name), grant)
    client.apply(named("ConfigMap", "c", data={"a": "x"}))
    kubeconfig = tmp_path / "config"

    def token_of(account):
        path = f"/api/v1/namespaces/default/serviceaccounts/{account}/token"
        return client.request("POST", path, {"spec": {}})["status"]["token"]

    def log_in(token):
        config = yaml.safe_load(client.kubeconfig.read_text())
        config["users"][0]["user"] = {"token": token}
        kubeconfig.write_text(yaml.safe_dump(config))

    def shortened(token):
        """A token lasts ten minutes or more, so sign this one again with this server's key."""
        signer = parse_signing_keys((directory / "apiserver" / "tls.key").read_bytes())[0]
        claims = json.loads(base64.urlsafe_b64decode(token.split(".")[1] + "=="))
        claims["exp"] = int(time.time()) - 35  # noqa: TID251  # the server allows a minute more
        claims["iat"] = claims["nbf"] = claims["exp"] - 600
        key = jwt.Key.load(signer.key, signer.public.algorithm)
        return jwt.encode(claims, key, headers={"kid": signer.public.key_id})

    log_in(token_of("first"))
    path = "/configmaps/default/c?tab=edit"
    with dashboard(kubeconfig) as served, tab(browser, served, path) as page:
        paste(page, editor_text(page).replace("a: x", "a: mine"))
        log_in(shortened(token_of("ann")))
        client.delete("serviceaccount/first")  # so that the dashboard takes the short token
        kubectl = Kubectl(program(NEWEST), str(kubeconfig), "default")
        until(lambda: not kubectl.printed("get", "cm/c"), "the token's end")
        expect(page.locator(".w-away")).to_contain_text("no longer accepts your credentials")
        press(page, "Dry run")
        expect(page.locator(".w-review")).to_contain_text("Unauthorized")
        log_in(token_of("ann"))
        expect(page.locator(".w-away")).to_have_count(0)
        press(page, "Dry run")
        press(page, "Save")
        client.wait("cm/c", lambda found: found["data"] == {"a": "mine"})
