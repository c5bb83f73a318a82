"""`kubectl why` and the dashboard on the real kube-apiserver, controller manager and scheduler."""

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml
from playwright.sync_api import expect

from support import ROOT
from support.clients.kubectl_session import NEWEST, program
from support.dashboard import chromium, dashboard, go, tab
from support.waiting import until
from support.why.kubernetes import kubernetes
from support.why.objects import BROKEN
from support.why.play import World, play
from support.why.proxy import forward_proxy

SMALL_SET = ("selector", "config-name", "config-of-pod", "cpu", "quota", "custom", "ingress-port")
"""With `--weekly`, `test_why_situations.py` plays all."""


@pytest.fixture(scope="module")
def world(tmp_path_factory: pytest.TempPathFactory) -> Iterator[World]:
    with kubernetes(tmp_path_factory.mktemp("kubernetes")) as world:
        until(lambda: world.client.get("serviceaccounts"), "the controller manager")
        world.client.apply(ROOT / "examples/mistakes.yaml")

        def has_settled() -> bool:
            world.tick()
            return [pod["status"]["phase"] for pod in world.client.get("pods")].count(
                "Running"
            ) == 28

        until(has_settled, "all pods of the example but the one that is too large")
        yield world


def kubectl_why(
    kubeconfig: Path, *words: str, **variables: str
) -> subprocess.CompletedProcess[str]:
    path = os.pathsep.join((str(Path(sys.executable).parent), os.environ["PATH"]))
    environment = {"PATH": path, "KUBECONFIG": str(kubeconfig), **variables}
    argv = [str(program(NEWEST)), "why", *words]
    return subprocess.run(argv, env=environment, capture_output=True, text=True, check=False)


def test_why_diagnoses_sample_failures_on_real_kubernetes(world: World) -> None:
    play(world, [each for each in BROKEN if each.name in SMALL_SET])


def test_why_notes_information_missing_on_kubernetes_only_once(world: World) -> None:
    text = world.why("default", "-A -v")
    assert "service/search has no endpoints" in text
    assert text.count("Kubernetes does not report this") == 1
    assert "cannot be" not in text.splitlines()[-1]  # no object is odd
    assert "kube-system" not in text


def test_why_plugin_works_with_exec_credentials_behind_a_proxy(
    world: World, tmp_path: Path
) -> None:
    config = yaml.safe_load(world.client.kubeconfig.read_text())
    cluster = config["clusters"][0]["cluster"]
    port = int(cluster["server"].rpartition(":")[2])
    cluster |= {"server": "https://api.example.test", "tls-server-name": "localhost"}
    asking = {"spec": {"expirationSeconds": 3600}}
    token = world.client.request(
        "POST", "/api/v1/namespaces/default/serviceaccounts/default/token", asking
    )
    version = "client.authentication.k8s.io/v1"
    answer = {
        "apiVersion": version,
        "kind": "ExecCredential",
        "status": {"token": token["status"]["token"]},
    }
    plugin = {
        "apiVersion": version,
        "command": "echo",
        "args": [json.dumps(answer)],
        "interactiveMode": "Never",
    }
    admin = config["users"][0]["name"]
    config["users"].append({"name": "plugin", "user": {"exec": plugin}})
    config["contexts"][0]["context"]["user"] = "plugin"
    file = tmp_path / "config"

    with forward_proxy(port, "ann:p@ss") as (address, asked):
        file.write_text(yaml.safe_dump(config))
        refused = kubectl_why(file, "svc/search", HTTPS_PROXY=f"http://ann:p%40ss@{address}")
        assert refused.returncode == 2
        assert refused.stderr.startswith(
            'error: services "search" is forbidden: User "system:serviceaccount:default'
        )
        wrong = kubectl_why(file, "svc/search", HTTPS_PROXY=f"http://ann:hunter2@{address}")
        assert wrong.stderr.endswith("proxy 127.0.0.1: CONNECT is answered with 407\n")

        cluster["proxy-url"] = f"socks5://ann:p%40ss@{address}"
        file.write_text(yaml.safe_dump(config))
        done = kubectl_why(
            file, "svc/search", "--user", admin, "--request-timeout", "90", "--exit-code"
        )
        assert (done.returncode, done.stderr) == (3, "")
        assert f"  kubectl patch service/search -n default --user={admin} -p " in done.stdout
        assert set(asked) == {"api.example.test"}


@pytest.mark.needs("chromium-headless-shell")
@pytest.mark.release
def test_the_dashboard_shows_a_cause_and_applies_its_remedy(world: World) -> None:
    with (
        dashboard(world.client.kubeconfig) as served,
        chromium() as browser,
        tab(browser, served, "/?ns=default") as page,
    ):
        problem = page.locator(".w-problem", has_text="service/search has no endpoints")
        expect(page.get_by_text("Kubernetes does not report this")).to_be_visible()
        expect(page.get_by_role("link", name="Backups")).to_have_count(0)
        problem.get_by_role("button", name="Review and apply").click()
        expect(page.locator(".w-prompt .w-removed")).to_contain_text("app: serach")
        expect(page.locator(".w-prompt .w-added")).to_contain_text("app: search")
        assert world.client.get("service/search")["spec"]["selector"] == {"app": "serach"}
        page.locator(".w-prompt").get_by_role("button", name="Apply").click()
        expect(problem).to_have_count(0)
        assert world.client.get("service/search")["spec"]["selector"] == {"app": "search"}

        go(page, "/nodes/node-1")
        expect(page.locator(".w-card", has_text="Allocatable")).to_contain_text("256Gi")
        expect(page.get_by_text("Owners and dependents")).to_have_count(0)
        go(page, "/pods?ns=default")
        expect(page.locator(".w-broken", has_text="Pending")).to_have_count(1)
