"""`wherry stack` with Docker Compose's parser, against a hollow cluster."""

import pytest
import yaml
from click.testing import CliRunner

from support.clients.stack import path_with_compose, write
from support.clusters.hollow import until
from wherry.api.errors import ConfigError
from wherry.cli.stack import command

pytestmark = pytest.mark.integration

FIRST = """
services:
  my_db:
    image: db
    environment: {OLD: "1"}
    volumes: [data:/data, ./db.conf:/etc/db.conf]
    healthcheck: {test: "true", interval: 1s}
  migrate:
    image: app
    depends_on: {my_db: {condition: service_healthy}}
  web:
    image: app
    ports: ["80"]
    volumes: [./cache:/cache]
volumes: {data: }
"""
SECOND = """
services:
  my_db:
    image: db
    volumes: [data:/data]
volumes: {data: }
"""


@pytest.fixture
def stack(tmp_path):
    """Write files into a project, run the command there, and return what it printed."""
    environment = {"PATH": path_with_compose(), "HOME": str(tmp_path), "TOKEN": "t0ken"}

    def run(verb, *arguments, files=None):
        write(tmp_path / "p", files or {})
        given = ["-c", str(tmp_path / "p/compose.yaml")] if files is not None else []
        done = CliRunner().invoke(
            command, [verb, *given, *map(str, arguments)], env=environment, catch_exceptions=False
        )
        assert done.exit_code == 0, done.output
        return done

    return run


def test_the_life_of_a_stack(stack, hollow, namespace):
    here = ("--kubeconfig", hollow.kubeconfig, namespace)
    core = f"/api/v1/namespaces/{namespace}"
    apps = f"/apis/apps/v1/namespaces/{namespace}/deployments"

    def names(path):
        return [item["metadata"]["name"] for item in hollow.ask(path)[1]["items"]]

    def rewrites():
        data = hollow.ask("/api/v1/namespaces/kube-system/configmaps/coredns-custom")[1].get("data")
        return (data or {}).get(f"stack-{namespace}.override")

    foreign = {"metadata": {"name": "web"}, "spec": {"clusterIP": "None"}}
    assert hollow.ask(f"{core}/services", method="POST", body=foreign)[0] == 201
    with pytest.raises(ConfigError, match="service/web exists and does not belong to the stack"):
        stack("deploy", *here, files={"compose.yaml": FIRST, "db.conf": "a"})
    hollow.ask(f"{core}/services/web", method="DELETE")
    assert "deployment/web accepted" in stack("deploy", "--dry-run", *here, files={}).output
    assert names(apps) == names(f"{core}/persistentvolumeclaims") == []

    lines = stack("deploy", *here, files={}).output.splitlines()
    order = ["deployment/web created", "deployment/my-db is ready", "deployment/migrate created"]
    assert [line for line in lines if line in order] == order
    assert "my_db." in rewrites()
    assert [namespace, "3", "3/3", "2"] in [
        row.split()[:4] for row in stack("ls", *here[:2]).output.splitlines()
    ]
    assert stack("ps", *here).output.count("Running") == 3
    again = stack("deploy", "--detach", *here, files={}).output
    assert "deployment/my-db unchanged" in again
    assert "configured" not in again

    def roll_back():
        """Write a variable as another manager, as a rollback does."""
        body = hollow.ask(f"{apps}/my-db")[1]
        body["spec"]["template"]["spec"]["containers"][0]["env"] = [{"name": "OLDER"}]
        return hollow.ask(f"{apps}/my-db", method="PUT", body=body)[0] == 200

    until(roll_back, "an update without a conflict")
    claims = names(f"{core}/persistentvolumeclaims")
    second = stack("deploy", "--detach", *here, files={"compose.yaml": SECOND}).output
    assert "is no longer used, and keeps its data" in second
    assert names(apps) == ["my-db"]
    assert "env" not in hollow.ask(f"{apps}/my-db")[1]["spec"]["template"]["spec"]["containers"][0]

    stack("rm", *here)
    assert names(f"{core}/pods") == names(f"{core}/services") == []
    assert names(f"{core}/persistentvolumeclaims") == claims
    assert rewrites() is None
    stack("rm", "--volumes", *here)
    assert names(f"{core}/persistentvolumeclaims") == []


def test_a_service_that_does_not_start_holds_back_its_dependents(stack, hollow, namespace):
    text = "services: {db: {image: does-not-exist/db}, web: {image: app, depends_on: [db]}}"
    arguments = ("--timeout=0", "--kubeconfig", hollow.kubeconfig, namespace)
    with pytest.raises(ConfigError, match=r"deployment/db: not ready .* not applied yet: web"):
        stack("deploy", *arguments, files={"compose.yaml": text})


@pytest.mark.release
def test_a_failed_update_is_rolled_back_with_its_files(stack, hollow, namespace):
    here = ("--kubeconfig", hollow.kubeconfig, namespace)
    path = f"/apis/apps/v1/namespaces/{namespace}/deployments/a"
    good = service("volumes: [./a.conf:/a], deploy: {update_config: {failure_action: rollback}}")
    stack("deploy", *here, files={"compose.yaml": good, "a.conf": "good"})
    before = hollow.ask(path)[1]["spec"]["template"]
    bad = good.replace("image: x", "image: does-not-exist/x")
    stack("deploy", "--detach", *here, files={"compose.yaml": bad, "a.conf": "bad"})

    def hurry():
        body = hollow.ask(path)[1]
        body["spec"]["progressDeadlineSeconds"] = 1
        return hollow.ask(path, method="PUT", body=body)[0] == 200

    until(hurry, "an update without a conflict")
    until(lambda: hollow.ask(path)[1]["spec"]["template"] == before, "the rollback")
    name = before["spec"]["volumes"][0]["configMap"]["name"]
    config = hollow.ask(f"/api/v1/namespaces/{namespace}/configmaps/{name}")[1]
    assert config["data"] == {"file": "good"}


def service(keys):
    return f"services: {{a: {{image: x, {keys}}}}}\n"


@pytest.mark.parametrize(
    "files",
    [
        {"compose.yaml": service("env_file: ../private")},
        {"compose.yaml": service("secrets: [s]") + "secrets: {s: {file: ~/private}}"},
        {"compose.yaml": "include: [sub/b.yaml]", "sub/b.yaml": service("env_file: ../../private")},
        {
            "compose.yaml": "include: [sub/b.yaml]",
            "sub/b.yaml": "include: [c.yaml]",
            "sub/c.yaml": service("env_file: ../../private"),
        },
        {
            "compose.yaml": "include: [{path: sub/b.yaml, env_file: ../private}]",
            "sub/b.yaml": service("command: $KEY"),
        },
    ],
)
def test_a_file_outside_the_project_needs_upload(stack, tmp_path, files):
    write(tmp_path, {"private": "KEY=hidden"})
    with pytest.raises(ConfigError, match="--upload"):
        stack("convert", "s", files=files)
    allowed = stack("convert", "--upload", tmp_path / "private", "s", files=files)
    assert str(tmp_path / "private") in allowed.stderr


@pytest.mark.parametrize("entry", ["$HOME/c.yaml", "{path: c.yaml, env_file: e}"])
def test_an_include_that_cannot_be_followed_is_refused(stack, entry):
    files = {"compose.yaml": "include: [b.yaml]", "b.yaml": f"include: [{entry}]"}
    with pytest.raises(ConfigError, match=r"^include: "):
        stack("convert", "s", files=files)


def test_convert_names_what_it_read(stack):
    keys = "env_file: a.env, command: [y, '1e3', $$A], volumes: [./conf:/conf:ro]"
    files = {
        "compose.yaml": "\ufeff" + service(keys),
        "a.env": "A=${TOKEN}\r\n",
        "conf/\x1b[2J": "",
    }
    done = stack("convert", "s", files=files)
    assert done.stderr.splitlines() == [
        "services.a.env_file: uses values of ./a.env",
        "uses variables of your shell: TOKEN",
        r"services.a.volumes[0]: uploads ./conf (0 bytes: \x1b[2J) to a ConfigMap",
    ]
    assert "- 'y'\n" in done.stdout  # kubectl would read a boolean
    *_, deployment = yaml.safe_load_all(done.stdout)
    (container,) = deployment["spec"]["template"]["spec"]["containers"]
    assert container["args"] == ["y", "1e3", "$$A"]
    assert container["env"] == [{"name": "A", "value": "t0ken"}]
