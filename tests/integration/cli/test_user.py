"""`wherry user` on a hollow cluster; docs/users.md is replayed in `clients`."""

import base64
import os
import subprocess
import sys
import threading
from contextlib import suppress
from urllib.request import Request, urlopen

import pytest
import yaml

from support import forks
from support.clients.stack import path_with_compose
from support.clusters.hollow import first_port, lasting_cluster
from support.clusters.kit import deployment, named
from support.waiting import until
from wherry.api.duration import DAY_S
from wherry.api.errors import ForbiddenError, UnauthorizedError
from wherry.api.times import format_time, parse_time
from wherry.client.clock import SystemClock
from wherry.testing.client import Client

EXPIRES = "wherry.io/expires"
USERS = {"namespace": "wherry-users"}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with lasting_cluster(tmp_path_factory.mktemp("up") / "data", first_port()) as running:
        yield running


@pytest.fixture(scope="module")
def admin(cluster):
    with Client(cluster.kubeconfig) as client:
        yield client


@pytest.fixture
def user(cluster):
    def run(*arguments):
        command = [sys.executable, "-m", "wherry.cli", "user", *arguments]
        return forks.run([*command, "--kubeconfig", str(cluster.kubeconfig)], timeout=240)

    return run


@pytest.fixture
def add(user, tmp_path):
    def run(name, *flags):
        done = user("add", name, *flags)
        assert done.returncode == 0, done.stderr
        (tmp_path / name).write_text(done.stdout)
        return Client(tmp_path / name)

    return run


def token_of(client):
    return yaml.safe_load(client.kubeconfig.read_text())["users"][0]["user"]["token"]


def watching(cluster, token, namespace):
    """Return a thread that lives as long as a watch of the namespace's pods does."""
    url = f"{cluster.server}/api/v1/namespaces/{namespace}/pods?watch=true"
    request = Request(url, headers={"Authorization": f"Bearer {token}"})  # noqa: S310
    answer = urlopen(request, context=cluster.tls(None))  # noqa: S310

    def read():
        with answer, suppress(Exception):
            answer.read()

    thread = threading.Thread(target=read, daemon=True)
    thread.start()
    return thread


def test_user_works_within_namespace_limits_and_cannot_change_them(add, admin):
    with add("ann", "-n", "ann", "--role", "admin") as ann:
        ann.apply(deployment("web"))
        ann.wait("deployment/web", "condition=Available", timeout=180)
        (pod,) = ann.get("pods")
        assert pod["spec"]["containers"][0]["resources"]["limits"]["memory"] == "512Mi"
        for refused in (
            lambda: ann.patch(
                "namespace/ann", {"metadata": {"labels": {"wherry.io/fenced": None}}}
            ),
            lambda: ann.delete("resourcequota/wherry-fence"),
            lambda: ann.delete("limitrange/wherry-fence"),
            lambda: ann.get("secrets", namespace="wherry-users"),
        ):
            with pytest.raises(ForbiddenError):
                refused()
    admin.patch("namespace/ann", {"metadata": {"labels": {"wherry.io/fenced": None}}})
    for kind in ("resourcequota", "limitrange"):
        admin.wait(f"{kind}/wherry-fence", "delete", namespace="ann", timeout=180)


def test_adding_again_changes_the_role_and_keeps_the_token(add, user):
    with add("bob", "-n", "default", "--unfenced") as bob:
        token = token_of(bob)
        bob.apply(named("ConfigMap", "a"))
    assert user("add", "bob", "-n", "default").returncode == 0  # and leaves it without a fence
    with add("bob", "-n", "default", "--role", "view") as bob:
        assert token_of(bob) == token
        with pytest.raises(ForbiddenError):
            bob.apply(named("ConfigMap", "b"))
    assert ["bob", "default", "view", "no"] in [
        row.split()[:4] for row in user("list").stdout.splitlines()
    ]
    assert "serviceaccount/default -n default" in user("remove", "bob").stdout


PRIVILEGED = {"containers": [{"name": "c", "image": "i", "securityContext": {"privileged": True}}]}


def test_existing_namespace_is_fenced_or_refused(add, admin, user):
    admin.apply(named("Namespace", "used"))
    admin.wait("serviceaccount/default", "create", namespace="used", timeout=180)
    admin.apply(named("Pod", "root", spec=PRIVILEGED), namespace="used")
    refused = user("add", "kim", "-n", "used")
    assert (refused.returncode != 0, refused.stdout) == (True, "")
    assert "pod/root: privileged" in refused.stderr
    assert admin.get("rolebindings", namespace="used") == []

    admin.delete("pod/root", namespace="used")
    admin.wait("pod/root", "delete", namespace="used", timeout=180)
    with add("kim", "-n", "used") as kim, pytest.raises(ForbiddenError, match="PodSecurity"):
        kim.apply(named("Pod", "root", spec=PRIVILEGED))


def test_status_names_a_user_without_a_fence_until_that_is_chosen(add, admin, cluster):
    def status():
        command = [*forks.WHERRY, "status", f"--data-dir={cluster.kubeconfig.parent}"]
        return forks.run(command, timeout=240)

    add("lee", "-n", "lee").close()
    admin.patch("namespace/lee", {"metadata": {"labels": {"wherry.io/fenced": None}}})
    found = status()
    assert (found.returncode, "lee can take over every node" in found.stdout) == (2, True)
    add("lee", "-n", "lee", "--unfenced").close()
    assert "lee can" not in status().stdout


def test_access_lasts_a_year_is_warned_of_and_renewed(add, admin, cluster, user):
    def end_in(days):
        stamp = None if days is None else format_time(SystemClock().now() + days * DAY_S)
        admin.patch("serviceaccount/may", {"metadata": {"annotations": {EXPIRES: stamp}}}, **USERS)

    def days_left():
        stamp = admin.get("serviceaccount/may", **USERS)["metadata"]["annotations"].get(EXPIRES)
        return stamp and round((parse_time(stamp) - SystemClock().now()) / DAY_S)

    def works():
        with suppress(UnauthorizedError):
            return may.get("pods") == []
        return False

    with add("may", "-n", "may") as may:
        assert days_left() == 365
        end_in(29)
        status = forks.run([*forks.WHERRY, "status", f"--data-dir={cluster.kubeconfig.parent}"])
        assert "wherry user renew may" in " ".join(status.stdout.split())
        watch = watching(cluster, token_of(may), "may")
        end_in(-1)
        until(lambda: not works() and not watch.is_alive())
        assert "lasts until" in user("renew", "may").stdout
        until(works)
        assert days_left() == 365

        end_in(None)  # as a user of release 0.6.0
        add("may", "-n", "may").close()
        assert "does not expire" in user("renew", "may").stdout
        assert days_left() is None


def test_file_that_gets_the_kubeconfig_is_private(cluster, tmp_path):
    file = tmp_path / "max"
    command = [*forks.WHERRY, "user", "add", "max", "-n", "max", "--role=view"]
    with file.open("w") as output:
        file.chmod(0o644)
        subprocess.run([*command, f"--kubeconfig={cluster.kubeconfig}"], stdout=output, check=True)
    assert "token" in file.read_text()
    assert file.stat().st_mode & 0o777 == 0o600


def test_user_remove_revokes_the_token_and_watches_and_lists_leftovers(cluster, add, admin, user):
    with add("eve", "-n", "eve") as eve, add("joe", "-n", "eve") as joe:
        account = {"kubernetes.io/service-account.name": "default"}
        secret = named("Secret", "spare", type="kubernetes.io/service-account-token")
        eve.apply(secret | {"metadata": {"name": "spare", "annotations": account}})
        rbac = "rbac.authorization.k8s.io"
        role = {"apiGroup": rbac, "kind": "ClusterRole", "name": "view"}
        subjects = [{"kind": "ServiceAccount", "name": "default"}]
        admin.apply(
            named("RoleBinding", "robot", f"{rbac}/v1", roleRef=role, subjects=subjects),
            namespace="eve",
        )
        minted = eve.request("POST", "/api/v1/namespaces/eve/serviceaccounts/default/token", {})
        tokens = token_of(eve), token_of(joe), minted["status"]["token"]
        own, others, left = (watching(cluster, token, "eve") for token in tokens)
        said = user("remove", "eve").stdout
        until(lambda: not own.is_alive(), "the end of the watch")
        with pytest.raises(UnauthorizedError):
            eve.get("pods")
        for each in ("secret/spare", "rolebinding/robot", "serviceaccount/default"):
            assert f"{each} -n eve" in said
        assert left.is_alive()
        admin.delete("serviceaccount/default", namespace="eve")
        until(lambda: not left.is_alive(), "the end of the account's watch")
        assert others.is_alive()
        add("eve", "-n", "eve").close()
        with pytest.raises(UnauthorizedError):
            eve.get("pods")


@pytest.mark.parametrize(
    ("arguments", "why"),
    [
        (("add", "Ann", "-n", "a"), "lower-case"),
        (("add", "ann", "-n", "../a"), "lower-case"),
        (("add", "ann", "-n", "wherry-users"), "holds the tokens"),
        (("add", "ann", "-n", "a", "--server", "http://a"), "expected https://"),
        (("remove", "nobody"), "there is no user nobody"),
    ],
)
def test_invalid_user_command_arguments_give_an_error_message(user, arguments, why):
    done = user(*arguments)
    assert (done.returncode != 0, done.stdout, why in done.stderr) == (True, "", True)


def test_user_add_replaces_the_token_only_if_it_is_invalid(add, admin):
    with add("dora", "-n", "dora") as first, add("dora", "-n", "dora") as again:
        assert again.get("pods") == first.get("pods")
    path = "/api/v1/namespaces/wherry-users/secrets/dora"
    secret = admin.request("GET", path)
    secret["data"]["token"] = base64.b64encode(b"of.another.key").decode()
    admin.request("PUT", path, secret)
    with add("dora", "-n", "dora") as dora:
        assert dora.get("pods") == []


def test_namespace_restricted_user_deploys_and_lists_a_stack(add, tmp_path):
    def stack(*words):
        command = [*forks.WHERRY, "stack", *words, f"--kubeconfig={tmp_path}/sam"]
        done = forks.run(command, env=os.environ | {"PATH": path_with_compose()}, timeout=240)
        return done.stdout + done.stderr

    def deploy(port):
        file = tmp_path / "compose.yaml"
        file.write_text(f"services: {{web: {{image: nginx, ports: ['{port}']}}}}")
        return stack("deploy", "-c", str(file), "site", "--detach")

    add("sam", "-n", "site").close()
    assert "name only the container's port" in deploy("8080:80")
    assert "service/web-random created" in deploy("80")
    assert "\nsite " in stack("ls")
