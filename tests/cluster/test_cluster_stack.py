"""Compose files on real containers: the page's WordPress, and what only a real pod can show."""

import re
import urllib.parse
import urllib.request

import pytest

from lablib.kubectl import debian_build
from support.clients.manual import ROOT, Shell, Step, steps
from support.clients.stack import path_with_compose, write
from support.clusters.lab import Kubectl, get, until

pytestmark = [pytest.mark.cluster, pytest.mark.release]

EXAMPLE = "-c examples/wordpress/compose.yaml"
APART = """
services:
  db:
    environment: {ROUND: "%s"}
    deploy: {placement: {constraints: [node.hostname == node-1]}}
  web:
    environment: {ROUND: "%s"}
    deploy: {placement: {constraints: [node.hostname == node-2]}}
"""
PARTS = """
services:
  prepare:
    image: busybox
    command: [sh, -c, "echo prepared >> /data/log"]
    volumes: [./data:/data]
  my_db:
    image: busybox
    command: httpd -f -p 8000 -h /data
    container_name: store
    init: true
    user: "1000"
    depends_on: {prepare: {condition: service_completed_successfully}}
    volumes: [./data:/data]
    networks: {back: {aliases: [db.local]}}
  app:
    image: busybox
    command: httpd -f -p 8000 -h /site
    init: true
    environment: {PRICE: "$$(HOME) $$$$5"}
    volumes: [./site:/site:ro]
    secrets: [token]
    networks: [front, back]
  outsider:
    image: busybox
    command: sleep 3600
    init: true
    networks: [front]
networks: {front: {}, back: {internal: true}}
secrets: {token: {file: token.txt}}
"""


@pytest.fixture
def run(lab, tmp_path):
    shell = Shell(tmp_path, debian_build(), {})
    shell.env |= {"PATH": path_with_compose(), "KUBECONFIG": lab.kubeconfig}

    def run(step):
        shell.type(step if isinstance(step, Step) else Step(step, ("...",)), timeout_s=1200)

    return run


def test_wordpress_keeps_its_data(lab, run, tmp_path):
    kubectl = Kubectl(debian_build(), lab.kubeconfig, "blog")
    lab("image", "mariadb", "wordpress", timeout_s=1200)
    for step in steps((ROOT / "docs/compose.md").read_text().partition("\n## ")[0]):
        run(step)
    run("wherry stack rm --volumes blog")  # the claims tie the pods to the nodes that they got

    def deploy(turn):
        write(tmp_path, {"apart.yaml": APART % (turn, turn)})
        run(f"wherry stack deploy {EXAMPLE} -c {tmp_path}/apart.yaml blog")
        pods = kubectl.json("pods")["items"]
        assert [pod["spec"]["nodeName"] for pod in pods] == ["node-1", "node-2"]
        balancer = kubectl.json("service", "web-published")["status"]["loadBalancer"]
        url = f"http://{balancer['ingress'][0]['ip']}:8080"
        until(lambda: get(f"{url}/readme.html"), "WordPress' web server")
        return url, {pod["metadata"]["uid"] for pod in pods}

    def assert_data(url):
        page = until(lambda: get(f"{url}/wp-login.php"), "the login page")
        assert "Kept title" in page
        assert get(f"{url}/upload.txt") == "kept\n"

    url, first = deploy(1)
    form = {"weblog_title": "Kept title", "user_name": "me", "admin_email": "me@example.com"}
    form |= {"admin_password": "secret", "admin_password2": "secret", "pw_weak": "on"}
    install = f"{url}/wp-admin/install.php?step=2"
    with urllib.request.urlopen(install, urllib.parse.urlencode(form).encode(), 300) as answer:  # noqa: S310
        assert b"Success!" in answer.read()
    kubectl("exec", "deploy/web", "--", "sh", "-c", "echo kept > upload.txt")

    url, second = deploy(2)
    assert not first & second
    assert_data(url)

    run("wherry stack rm blog")
    assert_data(deploy(3)[0])
    run("wherry stack rm --volumes blog")


def test_names_files_and_networks(lab, run, tmp_path):
    kubectl = Kubectl(debian_build(), lab.kubeconfig, "parts")
    project = tmp_path / "project"
    files = {"compose.yaml": PARTS, "token.txt": "s3cret", "site/a/b.txt": "one"}
    write(project, files | {"data/log": "seed\n", "data/.deep/file": "hidden"})
    deploy = f"wherry stack deploy -c {project}/compose.yaml parts"
    run(deploy)

    def shell(service, script):
        return kubectl.printed("exec", f"deploy/{service}", "--", "sh", "-c", script)

    def fetch(service, url):
        return until(lambda: shell(service, f"timeout 20 wget -qO- {url}"), f"{url} in {service}")

    for name in ("my_db", "my-db", "store", "db.local"):
        assert fetch("app", f"{name}:8000/log") == "seed\nprepared\n"
    assert fetch("app", "store:8000/.deep/file") == "hidden"
    assert shell("app", 'cat /run/secrets/token; echo " $PRICE"') == "s3cret $(HOME) $$5\n"
    assert fetch("outsider", "parts-app-1:8000/a/b.txt") == "one"
    assert fetch("my-db", "app:8000/a/b.txt") == "one"
    assert re.search(r"Name:\s+store", shell("outsider", "nslookup store.parts.svc.cluster.local"))
    assert shell("outsider", "timeout 5 wget -qO- store:8000/log || echo closed") == "closed\n"

    write(project, {"site/a/b.txt": "two", "data/log": "must not overwrite\n"})
    run(deploy)
    assert fetch("outsider", "app:8000/a/b.txt") == "two"
    assert fetch("app", "my_db:8000/log") == "seed\nprepared\nprepared\n"
    run("wherry stack rm --volumes parts")
