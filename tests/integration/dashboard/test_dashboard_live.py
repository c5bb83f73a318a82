"""An open page shows what a fresh one would, and offers only what the user may do."""

import re
from functools import partial
from itertools import cycle
from random import Random
from urllib.parse import parse_qsl, urlsplit

import pytest
import yaml
from playwright.sync_api import expect

from support.clusters.kit import WIDGETS, deployment, named
from support.dashboard import dashboard, editor_text, go, paste, press, tab
from support.dashboard_fixtures import binding
from support.search import sized
from support.waiting import until

pytestmark = pytest.mark.needs("chromium-headless-shell")

SERVICE = named("Service", "web", spec={"selector": {"app": "web"}, "ports": [{"port": 80}]})
DENY = named("NetworkPolicy", "deny", "networking.k8s.io/v1", spec={"podSelector": {}})


def wait_for_pods(cluster, space, count):
    def are_running(pods):
        return [pod["status"]["phase"] for pod in pods] == ["Running"] * count

    found = cluster.wait("pods", are_running, labels="app=web", namespace=space)
    return [pod["metadata"]["name"] for pod in found]


# Open pages beside fresh ones

CONTENT = """() => {
  const view = document.querySelector(".w-view")?.cloneNode(true);
  if (!view?.textContent || view.querySelector(".w-loading")) return null;
  for (const note of view.querySelectorAll(".w-read-at")) note.parentElement.remove();
  const lines = [...view.querySelectorAll(".w-log-line")].map((line) => line.textContent);
  // Which diffs are unfolded, and which columns have room, depends on what the page has seen.
  const own = "time, .w-change .w-diff, .w-grid-head, .w-faint, .w-log, .w-log-count, .cm-gutters";
  for (const part of view.querySelectorAll(own)) part.remove();
  const walker = document.createTreeWalker(view, NodeFilter.SHOW_TEXT);
  const texts = [];
  while (walker.nextNode()) texts.push(walker.currentNode.data);
  return { lines, text: texts.join(" ") };
}"""
OPEN_TABS = 6
"""Each tab costs the browser time, so the pages take turns."""
_AGE_OR_USAGE = re.compile(r"\b(\d+[smhd])+\b|\b\d+ ?(Mi|s|ms)\b")


def content(page):
    """Return a page's words and its log lines, without snapshots, ages and usage."""
    found = page.evaluate(CONTENT)
    if not found:
        return None
    words = _AGE_OR_USAGE.sub("", found["text"]).split()
    if urlsplit(page.url).path == "/events":  # they are sorted by ages that the server has rounded
        words.sort()
    return words, set(found["lines"])


def pages_of_every_kind(space):
    web = f"/deployments.apps/{space}/web"
    paths = [
        *("/", "/pods", "/events", "/kinds", "/volumes", "/releases", "/deploy", "/logs"),
        *("/inside/apply", "/inside/packet", "/nodes/node-1", f"/namespaces/{space}", web),
        *(f"{web}?tab={name}" for name in ("events", "yaml", "history", "metrics")),
        *(f"/services/{space}/web{query}" for query in ("", "?tab=logs")),
        *(f"/configmaps/{space}/c{query}" for query in ("", "?tab=edit", "?tab=history")),
    ]
    return [f"{path}{'&' if '?' in path else '?'}ns={space}" for path in paths]


def changes_with_their_reverse(kubectl):
    def create(manifest):
        return lambda: kubectl("create", "-f", "-", stdin=manifest)

    def run(line):
        return lambda: kubectl(*line.split())

    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    labels = ["owner=helm", "name=blog", "version=1", "status=deployed"]
    release = named("Secret", "blog")
    release["metadata"]["labels"] = dict(pair.split("=") for pair in labels)
    return [
        [run("set selector svc/web app=other"), run("set selector svc/web app=web")],
        [create(yaml.safe_dump(DENY)), run("delete netpol/deny")],
        [run("delete cm/c"), run("create cm c --from-literal=a=new")],
        [run("set image deploy/web app=does-not-exist/x"), run("set image deploy/web app=b")],
        [run("scale deploy/web --replicas=3"), run("scale deploy/web --replicas=1")],
        [run("set resources deploy/web --requests=cpu=50m"), run("rollout restart deploy/web")],
        [run("cordon node-1"), run("uncordon node-1")],
        [
            run("label cm,svc,deploy --all tier=a --overwrite"),
            run("label cm,svc,deploy --all tier-"),
        ],
        [create(WIDGETS), run("delete crd/widgets.example.com")],
        [create(yaml.safe_dump(release)), run("delete secret/blog")],
        [
            create(yaml.safe_dump(named("PersistentVolumeClaim", "p", spec=claim))),
            run("delete pvc/p"),
        ],
    ]


@pytest.mark.release
def test_open_pages_equal_fresh_ones_after_each_change(cluster, space, kubectl, browser, served):
    web = deployment("web", 2, ports=[{"containerPort": 80}])
    client = named("Pod", "a-client", spec={"containers": [{"name": "c", "image": "a"}]})
    cluster.apply(web, SERVICE, client, named("ConfigMap", "c", data={"a": "1"}), namespace=space)
    wait_for_pods(cluster, space, 2)
    random = Random(1)
    changes = [cycle(pair) for pair in changes_with_their_reverse(kubectl)]
    paths = pages_of_every_kind(space)
    random.shuffle(paths)
    at_once = sized(len(changes), release=1)  # comparing takes far longer than a change
    with tab(browser, served, "/kinds") as fresh:
        tabs = [fresh.context.new_page() for _ in range(OPEN_TABS)]
        for page in tabs:
            page.goto(f"{served.origin}/kinds")
            page.wait_for_selector(".w-view")
        for start in range(0, len(paths), OPEN_TABS):
            opened = dict(zip(tabs, paths[start:], strict=False))
            for page, path in opened.items():
                show_whole(page, path)
                until(partial(content, page), path)
            random.shuffle(changes)
            for first in range(0, len(changes), at_once):
                for change in changes[first : first + at_once]:
                    print(next(change)().strip())
                cluster.wait_quiet()
                for page in opened:
                    show_whole(fresh, page.url.removeprefix(served.origin))
                    assert_same_content(page, fresh)


def show_whole(page, path):
    """Open a page in a window that has room for all rows: a table draws only those in sight."""
    page.set_viewport_size({"width": 2200, "height": 6000 if path.startswith("/events") else 1200})
    go(page, path)


def assert_same_content(page, fresh):
    seen = [page.url, "", ""]

    def is_same():
        old = content(page)
        new = content(fresh)
        seen[1:] = [" ".join(each[0]) if each else "" for each in (old, new)]
        # A log keeps the lines of pods that are gone.
        return old and new and old[0] == new[0] and old[1] >= new[1]

    until(is_same, seen)


def test_a_services_pods_and_a_packets_path_follow_the_cluster(cluster, space, kubectl, page):
    cluster.apply(deployment("web", 2, ports=[{"containerPort": 80}]), SERVICE, namespace=space)
    kubectl("set", "selector", "svc/web", "app=typo")
    go(page, f"/services/{space}/web")
    expect(page.locator(".w-grid")).to_contain_text("No Pods")
    kubectl("set", "selector", "svc/web", "app=web")
    expect(page.locator(".w-grid-row")).to_have_count(2)

    wait_for_pods(cluster, space, 2)
    go(page, f"/inside/packet?ns={space}")
    verdict = page.locator(".w-path > .w-toolbar")
    expect(verdict.locator(".w-fine")).to_be_visible()
    cluster.apply(DENY, namespace=space)
    expect(verdict.locator(".w-broken")).to_be_visible()


def test_a_deleted_object_is_shown_as_gone_is_found_and_is_brought_back(cluster, space, page):
    cluster.apply(deployment("web"), namespace=space)
    path = f"/deployments.apps/{space}/web?ns={space}"
    go(page, path)
    expect(page.locator(".w-view .w-facts")).to_contain_text("1/1")
    cluster.delete("deploy/web", namespace=space)
    expect(page.get_by_role("button", name="Bring back")).to_be_visible()
    expect(page.locator(".w-view .w-facts")).to_have_count(0)

    page.locator(".w-crumbs").get_by_text("Deployments").click()
    page.get_by_role("link", name="Recently deleted").click()
    expect(page.locator(".w-read-at")).to_be_visible()
    page.get_by_role("link", name="web", exact=True).click()
    page.get_by_role("link", name="View then").last.click()
    page.get_by_role("link", name="Deleted since").click()
    press(page, "Bring back")
    press(page.locator(".w-prompt"), "Undo")
    expect(page.get_by_role("button", name="Scale")).to_be_visible()

    go(page, f"/configmaps/{space}/never")
    expect(page.locator(".w-view")).to_contain_text("No changes are recorded")
    expect(page.locator(".w-view button")).to_have_count(0)


def test_the_editor_follows_its_object_until_the_user_types(cluster, space, page):
    cluster.apply(named("ConfigMap", "c", data={"a": "first"}), namespace=space)
    go(page, f"/configmaps/{space}/c?tab=edit")
    expect(page.locator(".cm-content")).to_contain_text("first")
    cluster.patch("cm/c", {"data": {"a": "second"}}, namespace=space)
    expect(page.locator(".cm-content")).to_contain_text("second")
    paste(page, editor_text(page).replace("second", "mine"))
    cluster.patch("cm/c", {"data": {"a": "third"}}, namespace=space)
    press(page, "Dry run")
    press(page, "Discard my edit")
    expect(page.locator(".cm-content")).to_contain_text("third")


def test_the_shell_stays_with_its_container_and_lists_the_present_ones(
    cluster, space, kubectl, page
):
    web = deployment("web")
    web["spec"]["template"]["spec"]["containers"].append({"name": "second", "image": "a"})
    cluster.apply(web, namespace=space)
    (old,) = wait_for_pods(cluster, space, 1)
    go(page, f"/deployments.apps/{space}/web?tab=shell")
    page.locator(".w-choice").click()
    page.get_by_role("option", name="second").click()
    command = page.locator(".w-command code")
    expect(command).to_contain_text("-c second")
    press(page, "New shell")
    expect(page).to_have_url(re.compile("second"))
    page.reload()
    expect(command).to_contain_text("-c second")

    kubectl("rollout", "restart", "deploy/web")
    kubectl("rollout", "status", "deploy/web")
    (new,) = wait_for_pods(cluster, space, 1)
    page.locator(".w-choice").click()
    expect(page.locator(".q-menu").get_by_role("option")).to_have_text(
        [f"{new} / app", f"{new} / second", f"{old} / second (not running)"]
    )
    page.keyboard.press("Escape")


DRAWN_SAMPLES = """least => {
  const chart = getElement(document.querySelector(".w-chart"))?.chart;
  const times = chart?.data[0] ?? [];
  return times.length >= least && chart.scales.x.max === times.at(-1) && times.length;
}"""


def test_a_chart_grows_from_its_first_sample_through_a_rollout(cluster, space, kubectl, page):
    cluster.apply(deployment("web", load="1"), namespace=space)
    (old,) = wait_for_pods(cluster, space, 1)
    until(lambda: old in kubectl.printed("top", "pod"), "the pod's first usage")
    go(page, f"/deployments.apps/{space}/web?tab=metrics")
    page.wait_for_selector(".w-chart canvas")
    page.wait_for_function(DRAWN_SAMPLES, arg=2)
    kubectl("rollout", "restart", "deploy/web")
    kubectl("rollout", "status", "deploy/web")
    (new,) = wait_for_pods(cluster, space, 1)
    legend = page.locator(".u-legend").first
    expect(legend).to_contain_text(new)
    expect(legend).to_contain_text(old)
    count = page.wait_for_function(DRAWN_SAMPLES, arg=3).json_value()

    kubectl("scale", "deploy/web", "--replicas=0")
    expect(page.get_by_role("alert")).to_contain_text("the node's agent does not answer")
    page.wait_for_function(DRAWN_SAMPLES, arg=count + 1)


# The role `view`

HARMLESS_BUTTONS = re.compile(
    "Details|Less|More|Show managedFields|[Cc]opy|Download|Read again|Search all that"
)


def sort_of_page(url):
    """Return what pages of one sort share: the kind, whether it is an object, and the options."""
    parts = urlsplit(url)
    segments = parts.path.split("/")
    query = dict(parse_qsl(parts.query))
    place = parts.path if segments[1] == "inside" else (segments[1], len(segments))
    return place, query.get("tab"), query.get("ns"), frozenset(query) - {"q", "status"}


@pytest.mark.parametrize(
    "kind", ["RoleBinding", pytest.param("ClusterRoleBinding", marks=pytest.mark.release)]
)
def test_no_link_or_button_of_a_viewer_ends_in_forbidden(cluster, space, browser, kind):
    needy = deployment("needy", envFrom=[{"secretRef": {"name": "missing"}}])
    typo = named("Service", "search", spec={"selector": {"app": "serach"}, "ports": [{"port": 80}]})
    grant = binding(space, "view", kind=kind)
    apps = [deployment("web"), deployment("search"), needy]
    cluster.apply(apps, SERVICE, typo, DENY, grant, namespace=space)
    wait_for_pods(cluster, space, 1)
    kubeconfig = cluster.kubeconfig_for(space, namespace=space)
    with dashboard(kubeconfig) as served, tab(browser, served, "/") as page:
        expect(page.locator(".w-problem .w-command").first).to_be_visible()
        expect(page.locator(".w-nav")).to_contain_text("Logs")
        expect(page.get_by_role("button", name="Review and apply")).to_have_count(0)
        pending = ["/"]
        for shortcut in "gn":  # the entries of the two menus in the bar
            items = page.locator(f".w-picker:has([data-key={shortcut}])").evaluate(
                "picker => getElement(picker).items.map((item) => item[3])"
            )
            pending += [each if shortcut == "g" else f"/?ns={each}" for each in items][:MAX_ENTRIES]
        visited = set()
        while pending:
            url = pending.pop(0)
            if sort_of_page(url) in visited:
                continue
            visited.add(sort_of_page(url))
            go(page, url)
            until(lambda: page.evaluate(IS_LOADED), url)
            text = page.locator(".w-view").inner_text()
            assert not re.search("Forbidden|is forbidden", text), f"{url}: {text}"
            buttons = page.locator(".w-view .w-button").all_text_contents()
            assert [
                b for b in buttons if not HARMLESS_BUTTONS.search(b) and b != "content_copy"
            ] == []
            links = page.locator("a[href]").evaluate_all(
                "all => all.map((a) => a.getAttribute('href'))"
            )
            pending += [link for link in links if is_followed(link)]
        print(f"{len(visited)} sorts of pages")


MAX_ENTRIES = sized(12, release=1000)
IS_LOADED = """() => {
  const view = document.querySelector(".w-view");
  return view?.textContent && !view.querySelector(".w-loading, .w-panel:last-child:empty")
    && !view.matches(":has(.w-crumbs):not(:has(.w-tabs))");
}"""


def is_followed(url):
    """Leave the past and the rarer kinds to the long suites."""
    common = re.match(r"/(\?|pods|services|deployments|secrets|nodes|events|inside|logs)", url)
    return sized(bool(common) and "at=" not in url and "deleted=" not in url, release=True)
