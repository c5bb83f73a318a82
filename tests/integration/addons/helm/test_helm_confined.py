"""A chart cannot make helm read the master's files or run a program.

Each chart or file is first given to a helm that is not sandboxed_helm, which must fall for it.
"""

import asyncio
import json
import os
import re
import shutil
import socket
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from support.clusters import helm
from wherry.addons.helm.helm_cli import HelmError, sandboxed_helm
from wherry.addons.helm.inputs import REGISTRY_CONFIG
from wherry.addons.helm.views import BlockedError
from wherry.system.chroot_exec import USER
from wherry.system.jail import remove_leftovers

PRIVATE = "only-the-master-knows"
WITHOUT_ROOT = """
import asyncio, sys
from wherry.addons.helm.helm_cli import HelmError, sandboxed_helm
with sandboxed_helm() as helm:
    helm.write_input_files({"chart.tgz": sys.stdin.buffer.read()})
    try:
        asyncio.run(helm.run("template", "chart.tgz"))
    except HelmError as error:
        print(error)
"""


@pytest.fixture
def public(monkeypatch):
    """A directory that every user may read and write, so that rights protect nothing."""
    monkeypatch.setenv("PATH", str(helm.program("helm").parent), prepend=":")
    with tempfile.TemporaryDirectory() as name:
        Path(name).chmod(0o777)
        yield Path(name)


def errors(directory, files, *arguments):
    """Yield helm's error without confinement, then with it."""
    for name, data in files.items():
        (directory / name).write_bytes(data)
    settings = {
        "HOME": str(directory),
        "PATH": str(directory),
        "HELM_REGISTRY_CONFIG": str(directory / REGISTRY_CONFIG),
    }
    command = [helm.program("helm"), *arguments]
    yield subprocess.run(
        command, cwd=directory, env=settings, capture_output=True, text=True, check=False
    ).stderr
    with sandboxed_helm() as jailed, pytest.raises(HelmError) as caught:  # noqa: PT012
        jailed.write_input_files(files)
        asyncio.run(jailed.run(*arguments))
    yield str(caught.value)


def reading_chart(directory):
    """Return a chart whose error shows what a file of the master holds."""
    file = directory / "private.json"
    file.write_text(json.dumps({"required": [PRIVATE]}))
    file.chmod(0o644)
    return helm.archive({"values.schema.json": json.dumps({"$ref": file.as_uri()})})


def test_a_schema_cannot_read_a_file(public):
    free, jailed = errors(public, {"chart.tgz": reading_chart(public)}, "template", "chart.tgz")
    assert PRIVATE in free
    assert PRIVATE not in jailed
    assert "no such file" in jailed


@pytest.mark.root  # without root, the other tests show the same
def test_helm_cannot_read_host_files_when_run_without_root(public):
    shutil.copy(helm.program("helm"), public)
    (public / "helm").chmod(0o755)
    become = "import os, wherry.addons.helm.helm_cli; os.setgid(65534); os.setuid(65534)"
    done = subprocess.run(
        [sys.executable, "-c", f"{become}\n{WITHOUT_ROOT}"],
        input=reading_chart(public),
        env={"PATH": str(public), "TMPDIR": str(public)},
        capture_output=True,
        check=False,
    )
    if b"Permission denied" in done.stdout + done.stderr or b"unshare:" in done.stderr:
        pytest.skip("another user cannot run this checkout, or make a user namespace")
    assert b"no such file" in done.stdout, done.stderr
    assert PRIVATE.encode() not in done.stdout


@pytest.mark.release
@pytest.mark.needs("docker-registry")
def test_a_credential_helper_cannot_be_run(public, monkeypatch):
    """`inputs.py` drops such a key; this is the second line of defence."""
    monkeypatch.setenv("PATH", str(public), prepend=":")
    ran = public / "ran"
    helper = public / "docker-credential-mine"
    helper.write_text(f"#!/bin/sh\necho >> {ran}\nexit 1\n")
    helper.chmod(0o755)
    files = {REGISTRY_CONFIG: b'{"credsStore": "mine"}'}
    with helm.registry("127.0.0.1", public, "me:x\n") as registry:
        chart = f"oci://{registry.host}/charts/app"
        both = errors(public, files, "pull", "--plain-http", chart, "--version=1.0.0")
        next(both)
        ran.unlink()
        assert "docker-credential-mine" in next(both)
        assert not ran.exists()


def test_helm_runs_unprivileged_and_is_killed_when_its_reconcile_ends(public):
    async def story(jailed):
        with socket.create_server(("127.0.0.1", 0)) as server:
            server.setblocking(False)
            url = f"http://127.0.0.1:{server.getsockname()[1]}/app.tgz"
            async with asyncio.TaskGroup() as group:
                task = group.create_task(jailed.run("pull", url))
                connection, _ = await asyncio.get_running_loop().sock_accept(server)
                seen = look()
                task.cancel()
            connection.close()
        return seen

    def look():
        tasks = Path("/proc/self/task").iterdir()
        children = [Path("/proc", p) for t in tasks for p in (t / "children").read_text().split()]
        (process,) = (c for c in children if (c / "cmdline").read_text().startswith("helm\0"))
        lines = (line.partition(":") for line in (process / "status").read_text().splitlines())
        files = sorted(p.name for p in (process / "root").iterdir())
        limits = (process / "limits").read_text()
        assert re.search(r"Max data size +2147483648 ", limits), limits
        return process, {key: value.split() for key, _, value in lines}, files

    with sandboxed_helm() as jailed:
        process, status, files = asyncio.run(story(jailed))
    assert set(status["Uid"]) == {str(os.geteuid() or USER)}
    assert (int(status["CapPrm"][0], 16), status["NoNewPrivs"]) == (0, ["1"])
    assert files == ["etc", "input", "tmp"]
    assert not process.exists()


@pytest.mark.parametrize(
    ("script", "reason"), [("", "HelmMissing"), ("#!/bin/sh\n", "CannotConfine")]
)
def test_missing_or_wrapper_helm_binary_blocks_with_a_reason(tmp_path, monkeypatch, script, reason):
    monkeypatch.setenv("PATH", str(tmp_path))
    if script:
        (tmp_path / "helm").write_text(script)
        (tmp_path / "helm").chmod(0o755)
    with pytest.raises(BlockedError) as caught, sandboxed_helm() as jailed:
        asyncio.run(jailed.check_version())
    assert caught.value.reason == reason


def test_only_directories_of_dead_processes_are_removed(tmp_path, monkeypatch):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    names = [f"wherry-helm-{os.getpid()}-a", "wherry-helm-mine-a", "wherry-helm-99999999-a"]
    for name in names:
        (tmp_path / name / "root").mkdir(parents=True)
    remove_leftovers("helm")
    assert sorted(p.name for p in tmp_path.iterdir()) == names[:2]
