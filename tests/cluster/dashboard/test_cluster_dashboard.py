"""A user's way through the dashboard, in Chromium, on real containers."""

import math
import re
import time
from collections.abc import Iterator
from contextlib import ExitStack

import pytest
from playwright.sync_api import Page, expect

from lablib.kubectl import debian_build
from support.clusters.lab import Kubectl, Lab
from support.dashboard import chromium, dashboard, tab
from support.waiting import until

pytestmark = pytest.mark.needs("chromium-headless-shell")

MARKUP = "<img src=x onerror=console.error(1)>{{7*7}}"
PROGRAM = (
    'trap exit TERM; echo "started $GREETING"; until [ -e /run/crash ]; do sleep 1; done; '
    "echo last words; exit 3"
)


@pytest.fixture
def kubectl(lab: Lab) -> Iterator[Kubectl]:
    kubectl = Kubectl(debian_build(), lab.kubeconfig, "story")
    kubectl("create", "namespace", "story")
    yield kubectl
    kubectl("delete", "namespace", "story")


@pytest.mark.release
def test_dashboard_deploys_diagnoses_repairs_and_rolls_back_an_app(
    lab: Lab, kubectl: Kubectl
) -> None:
    with (
        dashboard(lab.kubeconfig) as served,
        chromium() as browser,
        tab(browser, served, "/deploy?ns=story") as page,
    ):
        deploy_by_the_form(page)
        expect(page.locator(".w-why-fine")).to_be_visible()

        kubectl("set", "resources", "deployment/web", "--requests=cpu=999")
        expect(page.locator(".w-why-broken")).to_contain_text("cpu")
        broken_at = math.ceil(time.time())  # noqa: TID251
        until(lambda: time.time() > broken_at, "a whole second for the slider")  # noqa: TID251

        repair_in_the_editor(page)
        expect(page.locator(".w-why-fine")).to_be_visible()
        kubectl("rollout", "status", "deployment/web")
        until(lambda: len(kubectl.json("pods")["items"]) == 2, "the end of the old pods")

        read_logs(page)
        type_into_a_shell(page, kubectl)
        see_a_crash(page, kubectl)
        see_usage(page)

        open_tab(page, "Overview")
        slider = page.locator("input.w-slider")
        until(lambda: int(slider.get_attribute("max")) > broken_at, "the slider's end")
        slider.fill(str(broken_at))
        expect(page).to_have_url(re.compile("at="))
        expect(page.locator(".w-why-broken")).to_contain_text("999")
        expect(page.locator(".w-tab", has_text=re.compile("Edit|Shell"))).to_have_count(0)
        expect(page.get_by_role("button", name="Delete")).to_have_count(0)
        page.get_by_role("button", name="Now").click()
        expect(page.get_by_role("button", name="Delete")).to_be_visible()

        follow_the_first_write(page)
        kill_the_leader(page, lab, kubectl)


def open_tab(page: Page, title: str) -> None:
    link = page.locator(".w-tab", has_text=title)
    link.click()
    expect(link).to_have_attribute("aria-current", "page")


def deploy_by_the_form(page: Page) -> None:
    fields = {"Name": "web", "Image": "busybox", "Replicas": "2", "Port": "80"}
    fields |= {"Command": f"sh -c '{PROGRAM}'", "Environment": f"GREETING={MARKUP}"}
    for label, value in fields.items():
        page.locator(".w-form").get_by_label(label, exact=True).fill(value)
    page.get_by_role("button", name="Dry run").click()
    expect(page.locator(".w-outcome .w-badge")).to_have_text(["will be created"] * 2)
    page.get_by_role("button", name="Deploy").click()
    expect(page).to_have_url(re.compile("/deployments.apps/story/web"))


def repair_in_the_editor(page: Page) -> None:
    open_tab(page, "Edit")
    page.locator(".cm-content").press("Control+End")  # the editor draws only the lines in sight
    page.locator(".cm-line", has_text="cpu:").click()
    page.keyboard.press("End")
    page.keyboard.press("Shift+Home")
    page.keyboard.insert_text("cpu: 10m")
    page.get_by_role("button", name="Dry run").click()
    expect(page.locator(".w-review .w-removed")).to_have_text(re.compile(r"^- +cpu: '999'$"))
    expect(page.locator(".w-review .w-added")).to_have_text(re.compile(r"^\+ +cpu: 10m$"))
    page.get_by_role("button", name="Save").click()


def choose(page: Page, label: str, option: str) -> None:
    page.locator(".w-choice", has=page.get_by_label(label)).click()
    page.get_by_role("option", name=option).click()


def read_logs(page: Page) -> None:
    open_tab(page, "Logs")
    lines = page.locator(".w-log-text")
    expect(lines).to_have_text([f"started {MARKUP}"] * 2)
    choose(page, "Which logs", "1 hour, deleted pods too")
    page.get_by_label("Search", exact=True).fill("ONERROR")
    expect(page.locator(".w-log mark")).to_have_text(["onerror"] * 4)  # two pods were replaced
    expect(page.locator(".w-view img")).to_have_count(0)


def type_into_a_shell(page: Page, kubectl: Kubectl) -> None:
    open_tab(page, "Shell")
    expect(page.get_by_text("Connected", exact=True)).to_be_visible()
    screen = page.locator(".xterm-rows")
    rows = page.locator(".xterm-rows > div")
    expect(screen).to_contain_text("#")
    screen.click(force=True)
    page.keyboard.type("echo $((6 * 7)) $GREETING\n")
    expect(screen).to_contain_text(f"42 {MARKUP}")

    tall = rows.count()
    page.set_viewport_size({"width": 1360, "height": 700})
    expect(rows).not_to_have_count(tall)
    page.keyboard.type("while sleep 0.5; do echo rows=$(stty size).; done\n")
    until(lambda: re.search(rf"rows={rows.count()}\s", screen.text_content()), "the new size")

    page.get_by_role("button", name="New shell").click()
    expect(page.get_by_text("rows=")).to_have_count(0)
    expect(screen).to_contain_text("#")
    screen.click(force=True)
    page.keyboard.type("exit 7\n")
    expect(page.get_by_text("with exit code 7")).to_be_visible()
    pod = page.locator(".w-command code").text_content().split()[3]
    until(lambda: "bash" not in kubectl("exec", pod, "--", "ps"), "the end of the first shell")


def see_a_crash(page: Page, kubectl: Kubectl) -> None:
    open_tab(page, "Logs")
    started = page.locator(".w-log-text", has_text="started")
    expect(started).to_have_count(2)
    kubectl.printed("exec", "deployment/web", "--", "touch", "/run/crash")
    expect(started).to_have_count(3)
    choose(page, "Which logs", "Before the last crash")
    expect(page.locator(".w-log-text")).to_have_text([f"started {MARKUP}", "last words"])


def see_usage(page: Page) -> None:
    open_tab(page, "Metrics")
    expect(page.locator(".w-amount")).to_have_text([re.compile(r"\dm$"), re.compile(r"\dMi$")])
    expect(page.locator(".w-chart canvas")).to_have_count(2)


def follow_the_first_write(page: Page) -> None:
    page.locator(".w-nav").get_by_text("Apply", exact=True).click()
    page.locator(".w-write", has_text="Deployment web and 1 more").click()
    steps = page.locator(".w-step")
    for lane, said in (
        ("controller", "created"),
        ("scheduler", "bound to node-"),
        ("agent", "ready at"),
    ):
        expect(
            steps.filter(has=page.locator(f".w-lane-{lane}"), has_text=said).first
        ).to_be_visible()


def kill_the_leader(page: Page, lab: Lab, kubectl: Kubectl) -> None:
    """Kill the store that leads, and the API server that the dashboard uses."""
    page.locator(".w-nav").get_by_text("Masters", exact=True).click()
    leader = page.locator(".w-member-leader h2")
    serving = page.locator(".w-member", has_text="API in use").locator("h2")
    victims = {"store": leader.inner_text(), "apiserver": serving.inner_text()}
    card = page.locator(".w-member", has_text=victims["apiserver"]).inner_text()
    server = "--server=https://{}:6443".format(re.search(r"([\d.]+):\d+", card)[1])
    with ExitStack() as restarts:
        for process, host in victims.items():
            lab("kill", host, process)
            restarts.callback(lab, "start", host, process)
        expect(page.locator(".w-member-down h2")).to_have_text([victims["store"]])
        expect(leader).to_have_text(re.compile(f"^(?!{victims['store']})master-"))
        expect(serving).to_have_text(re.compile(f"^(?!{victims['apiserver']})master-"))
    expect(page.locator(".w-quorum")).to_contain_text("3 of 3")
    until(lambda: kubectl.printed(server, "get", "--raw=/readyz") == "ok", "the API server")
