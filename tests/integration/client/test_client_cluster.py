"""`Client` and `AsyncClient`, and the commands of docs/grpc.md, against a hollow cluster."""

import asyncio
import os
import re
import subprocess
import sys
import threading
from dataclasses import replace
from pathlib import Path

import pytest

from support import ROOT, forks
from support.clusters.hollow import hollow_cluster
from support.clusters.hollow_fixtures import namespace as namespace
from support.clusters.hollow_fixtures import running_cluster
from support.pki.certificates import TestPki
from support.programs import CONDA_FORGE, missing
from support.waiting import until
from wherry.api import errors
from wherry.client import AsyncClient, Client, WaitTimeoutError, kubeconfig

hollow = pytest.fixture(running_cluster, scope="module", name="hollow")
GRPC_TOOLS = CONDA_FORGE.parents[1] / "grpc"
PAGE = (ROOT / "docs/grpc.md").read_text()


def config_map(name, **data):
    return {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": data}


def run(hollow, *command, cwd=None, **environment):
    """Return the standard output and error of a command that must succeed."""
    env = os.environ | {"KUBECONFIG": str(hollow.kubeconfig)} | environment
    output = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    done = subprocess.run(command, env=env, cwd=cwd, text=True, timeout=180, check=False, **output)
    assert done.returncode == 0, done.stdout
    return done.stdout


@pytest.mark.needs("jq")
def test_grpc_page_examples_run_as_documented(hollow, tmp_path):
    if not (GRPC_TOOLS / "project/node_modules").exists():
        missing("grpcurl and grpc-js", "run scripts/programs")
    for program in re.findall(r"(?s)```python\n(.*?)```", PAGE):
        assert run(hollow, sys.executable, "-c", program).splitlines() == re.findall(
            "  # (.*)", program
        )
    transcript = "".join(re.findall(r"(?s)```console\n(.*?)```", PAGE))
    steps = re.findall(r"(?m)^\$ (.*)\n((?:[^$].*\n)*)", transcript)
    (tmp_path / "examples").symlink_to(ROOT / "examples")
    (tmp_path / ".venv").symlink_to(Path(sys.prefix))
    script = "".join(f"{command}\necho ====\n" for command, _ in steps)
    path = f"{GRPC_TOOLS / 'bin'}:{CONDA_FORGE}:{os.environ['PATH']}"
    modules = str(GRPC_TOOLS / "project/node_modules")
    outputs = run(
        hollow, "bash", "-c", script, cwd=tmp_path, PATH=path, NODE_PATH=modules, HOME=str(tmp_path)
    ).split("====\n")[:-1]
    for (command, expected), output in zip(steps, outputs, strict=True):
        assert all(part in output for part in expected.split("...\n")), f"{command}\n{output}"
    with Client(hollow.kubeconfig, protocol="rest") as cluster:
        assert outputs[-2] == cluster.logs("web") != ""


@pytest.mark.parametrize("protocol", ["grpc", "rest"])
def test_rest_and_grpc_give_the_same_results(hollow, namespace, protocol):
    config = replace(kubeconfig.load(hollow.kubeconfig), namespace=namespace)
    with Client(config, protocol=protocol, field_manager="me") as cluster:
        [created] = cluster.create(config_map("a", n="1"))
        assert created["metadata"]["managedFields"][0]["manager"] == "me"
        events = cluster.watch("cm/a")
        assert next(events) == ("ADDED", created)
        with pytest.raises(errors.AlreadyExistsError):
            cluster.create(config_map("a"))
        with pytest.raises(errors.TooLargeError):
            cluster.apply(config_map("large", text="x" * 5_000_000))
        with pytest.raises(errors.StatusError, match="unknown field"):
            cluster.patch("cm/a", {"dta": {}})
        cluster.apply(config_map("a", n="2"), config_map("b"))
        patched = cluster.patch("configmap/a", {"data": {"n": "3"}})
        assert cluster.list("configmaps", fields="metadata.name=a") == [patched]
        assert cluster.list("cm/a,metadata.name=a") == []
        with pytest.raises(WaitTimeoutError, match="last seen"):
            cluster.wait("cm/a", lambda found: found == cluster.get("cm/b"), timeout=0)
        cluster.delete("cm/a")
        for expected in (("MODIFIED", "2"), ("MODIFIED", "3"), ("DELETED", "3")):
            event = next(events)
            assert (event.type, event.object["data"]["n"]) == expected
        with pytest.raises(WaitTimeoutError):
            next(cluster.watch("cm/a", timeout=0.1))

        cluster.wait("serviceaccount/default")
        spec = {"containers": [{"name": "web", "image": "nginx"}]}
        cluster.apply(
            {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "web"}, "spec": spec}
        )
        cluster.wait("pods", "condition=Ready")
        assert next(cluster.follow_logs("web")) + "\n" == cluster.logs("pod/web")
        with pytest.raises(errors.BadRequestError, match="not valid for pod"):
            cluster.logs("web", container="none")
    with pytest.raises(errors.UnavailableError, match="closed"):
        next(events)


def test_a_user_needs_only_a_token_and_loses_the_watch_when_removed(hollow, tmp_path):
    def user(*words):
        done = forks.run(
            [
                sys.executable,
                "-m",
                "wherry.cli",
                "user",
                *words,
                f"--kubeconfig={hollow.kubeconfig}",
            ],
            timeout=180,
        )
        assert done.returncode == 0, done.stderr
        return done.stdout

    (file := tmp_path / "ann").write_text(user("add", "ann", "--namespace", "shop"))
    assert "client-certificate" not in file.read_text()
    with Client(str(file)) as cluster:
        assert cluster.create(config_map("a")) == cluster.list("cm/a")
        events = cluster.watch("cm/a", timeout=25)  # before the watch would be renewed
        assert next(events).type == "ADDED"
        cluster.delete("cm/a")
        assert next(events).type == "DELETED"
        with pytest.raises(errors.ForbiddenError):
            cluster.list("secrets", namespace="kube-system")
        user("remove", "ann")
        with pytest.raises(errors.UnauthorizedError):
            next(events)


def test_a_pod_rereads_its_token_in_a_second_event_loop(hollow, namespace, tmp_path):
    with Client(hollow.kubeconfig) as admin:
        admin.wait("sa/default", namespace=namespace)
        path = f"/api/v1/namespaces/{namespace}/serviceaccounts/default/token"
        token = admin.request("POST", path, {"spec": {}})["status"]["token"]
    (tmp_path / "ca.crt").symlink_to(hollow.pki("ca.crt"))
    (tmp_path / "token").write_text("expired")
    service = {
        "KUBERNETES_SERVICE_HOST": "127.0.0.1",
        "KUBERNETES_SERVICE_PORT": str(hollow.ports["secure"]),
    }
    cluster = AsyncClient(kubeconfig.in_pod(service, tmp_path))
    with pytest.raises(errors.UnauthorizedError):
        asyncio.run(cluster.list("pods"))
    (tmp_path / "token").write_text(f"{token}\r\n")
    with pytest.raises(errors.ForbiddenError, match=f"system:serviceaccount:{namespace}:default"):
        asyncio.run(cluster.list("pods"))
    asyncio.run(cluster.close())


def test_client_handles_threads_forks_and_exit_without_close(hollow):
    program = """if True:
        import os
        from concurrent.futures import ThreadPoolExecutor
        from wherry.api.errors import ConfigError
        from wherry.client import Client

        def in_fork():
            if not os.fork():
                try:
                    print(len(one.list("nodes")), flush=True)
                except ConfigError as error:
                    print("spawn" in str(error), flush=True)
                os._exit(0)
            os.wait()

        one, other = Client(), Client()
        with ThreadPoolExecutor(4) as pool:
            list(pool.map(lambda client: client.get("ns/default"), [one, other] * 100))
        in_fork()
        one.close(), other.close()
        in_fork()
        events = one.watch("nodes")
        print(next(events).type)
    """
    output = run(
        hollow,
        sys.executable,
        "-Wignore",
        "-c",
        program,
        https_proxy=hollow.server,
        GRPC_VERBOSITY="error",
    )
    assert output.split() == ["True", "3", "ADDED"], output


def test_garbage_collected_watch_and_client_are_closed(hollow):
    def watches():
        return re.findall(r'longrunning.*"grpc".*', hollow.metrics("apiserver"))

    cluster = Client(hollow.kubeconfig)
    threads = set(threading.enumerate())
    cluster.apply(config_map("dropped"), namespace="kube-public")
    [thread] = [
        each for each in set(threading.enumerate()) - threads if each.name == "wherry-client"
    ]
    for event in cluster.watch("cm/dropped", namespace="kube-public"):
        if event.type == "DELETED":
            during = watches()
            break
        cluster.delete("cm/dropped", namespace="kube-public")
    until(lambda: watches() != during, during, timeout_s=20)
    del cluster
    until(lambda: not thread.is_alive(), timeout_s=20)


def test_bad_client_settings_give_a_clear_error(hollow, tmp_path):
    config = kubeconfig.load(hollow.kubeconfig)
    for change, message in [
        ({"ca": TestPki(tmp_path).admin().ca}, "does not trust"),
        ({"server_name": "other.example"}, "does not trust"),
        ({"ca": b"damaged"}, "cannot use"),
        ({"insecure": True}, "insecure-skip-tls-verify"),
        ({"server": "https://127.0.0.1:port"}, "cannot read server"),
        ({"headers": [("Impersonate-User", "a\nb")]}, "impersonate-user"),
    ]:
        with (
            Client(replace(config, **change)) as cluster,
            pytest.raises(errors.ConfigError, match=message),
        ):
            cluster.list("pods")
    with (
        Client(replace(config, headers=[("Impersonate-User", "bob")])) as cluster,
        pytest.raises(errors.ForbiddenError, match="bob"),
    ):
        cluster.list("pods")


def test_disabled_public_grpc_makes_the_client_suggest_rest(tmp_path):
    with hollow_cluster(tmp_path, "--kube-apiserver-arg", "public-grpc=false") as off:
        with (
            Client(off.kubeconfig) as cluster,
            pytest.raises(errors.ConfigError, match='protocol="rest"'),
        ):
            cluster.list("nodes")
        with Client(off.kubeconfig, protocol="rest") as cluster:
            assert cluster.wait("nodes", "condition=Ready")


@pytest.mark.parametrize("protocol", ["grpc", "rest"])
def test_apply_refuses_an_outdated_object_and_accepts_a_copy(hollow, namespace, protocol):
    config = replace(kubeconfig.load(hollow.kubeconfig), namespace=namespace)
    with Client(config, protocol=protocol) as cluster:
        [mine] = cluster.apply(config_map("a", n="1"))
        theirs = cluster.patch("cm/a", {"data": {"n": "2"}})
        with pytest.raises(errors.ConflictError):
            cluster.apply(mine)
        assert cluster.get("cm/a") == theirs
        for name, source in (("a", theirs), ("a", mine), ("new", mine)):
            foreign = source["metadata"] | {"name": name, "uid": "of-another-cluster"}
            assert cluster.apply(source | {"metadata": foreign})[0]["data"] == source["data"]
