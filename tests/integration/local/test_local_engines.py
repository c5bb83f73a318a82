"""What `wherry local` and `wherry image load` say where no engine fits; scripts stand in for
them.
"""

import json
import shlex
import sys
from pathlib import Path

import pytest

from support import forks

ROOTLESS = {
    "docker": {"SecurityOptions": ["name=seccomp,profile=builtin", "name=rootless"]},
    "podman": {"host": {"security": {"rootless": True}}},
}


def engine(home: Path, program: str, info: object) -> None:
    """Make an empty engine that fails at all but listing, and notes its calls in `home/calls`."""
    (home / program).write_text(
        f'#!/bin/sh\necho "$*" >> {home}/calls\ncase "$1 $2" in\n'
        f'  info*) echo {shlex.quote(json.dumps(info))} ;;\n  *" ls") ;;\n  *) exit 1 ;;\nesac\n'
    )
    (home / program).chmod(0o755)


def wherry(home: Path, *arguments: str, **variables: str):
    env = {"PATH": str(home), "HOME": str(home), **variables}
    return forks.run([sys.executable, "-m", "wherry.cli", *arguments], env=env, timeout=120)


def refusal(home: Path, *arguments: str, **variables: str) -> str:
    done = wherry(home, *arguments, **variables)
    assert (done.returncode, done.stdout) == (2, ""), done.stderr
    return done.stderr


def test_error_says_why_each_container_engine_is_unusable(tmp_path: Path) -> None:
    engine(tmp_path, "docker", {"ServerErrors": ["Is the docker daemon running?"]})
    said = refusal(tmp_path, "local", "create")
    assert "Is the docker daemon running?" in said
    assert "podman is not installed" in said


@pytest.mark.parametrize("program", ROOTLESS)
def test_a_rootless_engine_is_refused_before_anything_is_made(tmp_path: Path, program: str) -> None:
    engine(tmp_path, program, ROOTLESS[program])
    assert f"{program} is rootless" in refusal(tmp_path, "local", "create")
    assert (tmp_path / "calls").read_text().splitlines() == ["info --format={{json .}}"]


def test_kubeconfig_context_of_another_cluster_is_not_overwritten(tmp_path: Path) -> None:
    engine(tmp_path, "docker", {})
    (tmp_path / ".kube").mkdir()
    text = "contexts: [{name: wherry-local, context: {cluster: c, user: u}}]\n"
    (tmp_path / ".kube/config").write_text(text)
    assert "of another cluster" in refusal(tmp_path, "local", "create")
    assert "there is no cluster 'local'" in refusal(tmp_path, "local", "delete")
    assert (tmp_path / ".kube/config").read_text() == text


def test_a_failed_build_names_what_it_needs(tmp_path: Path) -> None:
    engine(tmp_path, "docker", {})
    assert "The build needs docker.io/library/debian" in refusal(tmp_path, "local", "create")
    assert "network create" not in (tmp_path / "calls").read_text()


def test_image_load_reports_an_image_missing_as_file_and_in_the_engine(tmp_path: Path) -> None:
    engine(tmp_path, "podman", ROOTLESS["podman"])
    (tmp_path / "config").write_text(
        "current-context: c\ncontexts: [{name: c, context: {cluster: c, user: u}}]\n"
        "clusters: [{name: c, cluster: {server: 'https://127.0.0.1:1'}}]\n"
        "users: [{name: u, user: {token: t}}]\n"
    )
    load = ("image", "load", f"--kubeconfig={tmp_path}/config")
    assert "no file shop, and podman found no image shop:latest" in refusal(tmp_path, *load, "shop")
    assert "'shop.tar' does not exist" in refusal(tmp_path, *load, "shop.tar")


def test_build_gets_proxy_variable_names_but_not_their_values(
    tmp_path: Path,
) -> None:
    engine(tmp_path, "docker", {})
    proxies = {"HTTPS_PROXY": "http://ann:secret@proxy.test", "http_proxy": "http://127.0.0.1:1"}
    refusal(tmp_path, "local", "build", NO_PROXY=".test", **proxies)
    calls = (tmp_path / "calls").read_text()
    assert " --build-arg=HTTPS_PROXY --build-arg=NO_PROXY -t " in calls
    assert "secret" not in calls


def test_deleting_a_missing_cluster_succeeds_with_ignore_not_found(tmp_path: Path) -> None:
    engine(tmp_path, "docker", {})
    (tmp_path / "team.yaml").write_text("name: team\nnodes: 2\n")
    delete = ("local", "delete", f"--config={tmp_path}/team.yaml")
    assert "there is no cluster 'team'" in refusal(tmp_path, *delete)
    assert wherry(tmp_path, *delete, "--ignore-not-found").returncode == 0


def test_mount_path_is_relative_to_the_config_file_and_must_exist(tmp_path: Path) -> None:
    engine(tmp_path, "docker", {})
    (tmp_path / "team.yaml").write_text("mount: [./src:/src]\n")
    said = refusal(tmp_path, "local", "create", f"--config={tmp_path}/team.yaml")
    assert f"{tmp_path}/src is to be mounted at /src, but does not exist" in said
    assert "build" not in (tmp_path / "calls").read_text()
    assert "named volumes are not supported" in said
