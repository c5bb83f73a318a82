"""The dashboard's page Mesh, with real Envoys and `examples/library.yaml`."""

import re

import pytest
from playwright.sync_api import expect

from lablib.kubectl import debian_build
from support import ROOT
from support.clusters.lab import Kubectl, Lab, running_lab
from support.dashboard import chromium, dashboard, tab

pytestmark = [pytest.mark.release, pytest.mark.needs("chromium-headless-shell")]

VISITS = """
import contextlib, time, urllib.request
while True:
    for url in ("http://front:8080/", "http://ratings:8080/flaky"):
        with contextlib.suppress(OSError):
            urllib.request.urlopen(url, timeout=30).read()
    time.sleep(0.5)
"""


def test_mesh_page_shows_calls_between_services() -> None:
    with running_lab("--masters", "1", "--nodes", "1", "--no-demo", "--enable", "mesh") as (lab, _):
        visit_the_library(lab)
        see_the_calls(lab)


def visit_the_library(lab: Lab) -> None:
    kubectl = Kubectl(debian_build(), lab.kubeconfig, "library")
    kubectl("create", "namespace", "library")
    kubectl("label", "namespace", "library", "istio-injection=enabled")
    kubectl("apply", "-f", str(ROOT / "examples/library.yaml"))
    kubectl("create", "deployment", "visitor", "--image=python:3.11", "--", "python3", "-c", VISITS)
    kubectl("wait", "--for=condition=Available", "--timeout=280s", "deployments", "--all")


def see_the_calls(lab: Lab) -> None:
    with (
        dashboard(lab.kubeconfig) as served,
        chromium() as browser,
        tab(browser, served, "/deploy?ns=library") as page,
    ):
        page.locator(".w-nav").get_by_text("Mesh").click()
        names = page.locator(".w-call-name")
        expect(names).to_have_text(["visitor", "front", "details", "reviews", "ratings"])

        def figures(caller: str, called: str):
            row = page.locator("tr", has_text=f"{caller}.library{called}.library")
            return row.locator("td:nth-child(n+3):nth-child(-n+5)")

        rate = re.compile(r"^(?!0$)[\d.]+$")
        median = re.compile(r"\d ms$")
        expect(figures("front", "details")).to_have_text([rate, "0.0%", median])
        # Two of three requests for /flaky fail.
        expect(figures("visitor", "ratings")).to_have_text([rate, re.compile(r"^6\d"), median])
