"""`wherry backup`, `restore` and `status` on real masters."""

import base64
import json
import ssl
import sys
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import yaml
from click.testing import CliRunner

from support import forks
from support.apiserver.encryption_files import IDENTITY, key, write_config
from support.clusters.hollow import DOWN_S, READY, first_port
from support.waiting import until
from wherry.cli.main import wherry

TOKEN = "made-up-token-of-ann"
SECRETS = "/api/v1/namespaces/default/secrets"


def run(*words: object) -> tuple[int, str]:
    done = CliRunner().invoke(wherry, list(map(str, words)), catch_exceptions=False)
    return done.exit_code, done.output


@contextmanager
def up(directory: Path, *flags: str) -> Iterator[None]:
    log = directory.with_suffix(".log")
    argv = [sys.executable, "-m", "wherry.cli", "up", f"--data-dir={directory}", *flags]
    with log.open("wb") as output, forks.popen(argv, stdout=output, stderr=output) as process:
        try:
            until(lambda: process.poll() is not None or READY in log.read_text(), "wherry up")
            assert process.poll() is None, log.read_text()
            yield
        finally:
            process.terminate()
            process.wait(DOWN_S)


def ask(old: Path, url: str, body: Any = None) -> Any:
    """Send a request with the token and the authority of the first master."""
    headers = {"Authorization": f"Bearer {TOKEN}", "Content-Type": "application/json"}
    request = urllib.request.Request(url, body and json.dumps(body).encode(), headers)  # noqa: S310
    tls = ssl.create_default_context(cafile=old / "pki/ca.crt")
    try:
        with urllib.request.urlopen(request, timeout=60, context=tls) as answer:  # noqa: S310
            return json.loads(answer.readline())
    except urllib.error.HTTPError as error:
        with error:
            return json.load(error)


def secret(name: str) -> dict[str, Any]:
    return {"metadata": {"name": name}, "data": {"k": base64.b64encode(b"hidden").decode()}}


def test_backup_of_a_running_master_restores_on_an_empty_machine(tmp_path: Path) -> None:
    old = tmp_path / "old"
    new = tmp_path / "new"
    file = tmp_path / "b.tar"
    port = first_port()
    keys = write_config(tmp_path, key("k"), IDENTITY)
    assert run("status", "--data-dir", old)[0] == 3
    run("init", "--dir", old, "--master", "m1=127.0.0.1")
    with (old / "tokens.csv").open("a") as tokens:
        tokens.write(f'{TOKEN},ann,ann,"system:masters"\n')
    flags = ["--name=m1", "--role=master", f"--ports-from={port}", "--snapshot-interval=1h"]
    with up(old, *flags, f"--kube-apiserver-arg=encryption-provider-config={keys}"):
        url = f"https://127.0.0.1:{port}{SECRETS}"
        saved = ask(old, url, secret("saved"))
        code, said = run("backup", "--plain", file, "--data-dir", old)
        assert (code, "warning" in said) == (0, False), said
        restore = [*forks.WHERRY, "restore", "--yes", file, "--data-dir"]
        assert "still has a quorum (answers: m1)" in forks.run([*restore, new]).stderr
        assert not new.exists()
        forced = forks.run([*restore, tmp_path / "drill", "--force"])
        assert (forced.returncode, "compared with master m1" in forced.stdout) == (0, True)
        ids = {(one / "store.sock.cluster").read_text() for one in (old, tmp_path / "drill")}
        assert len(ids) == 2
        seen = ask(old, url, secret("lost"))["metadata"]["resourceVersion"]
        until(lambda: "runs store, apiserver, sch" in run("status", "--data-dir", old)[1], "status")
    code, said = run("status", "--data-dir", old)
    assert (code, "stopped" in said, str(file) in said) == (2, True, True), said

    keys.unlink()
    assert (
        run("restore", "--yes", file, "--data-dir", new, "--name=n1", "--address=127.0.0.3")[0] == 0
    )
    with up(new):
        server = yaml.safe_load((new / "admin.kubeconfig").read_text())["clusters"][0]["cluster"]
        assert server["server"] == f"https://127.0.0.3:{port}"
        url = server["server"] + SECRETS
        assert [(one["metadata"], one["data"]) for one in ask(old, url)["items"]] == [
            (saved["metadata"], saved["data"])
        ]
        assert int(ask(old, url, secret("later"))["metadata"]["resourceVersion"]) > int(seen)
        ended = ask(old, f"{url}?watch=1&resourceVersion={seen}")
        assert ended.get("object", ended)["code"] == 410
    for name in ("tokens.csv", "join.token"):
        assert (new / name).read_bytes() == (old / name).read_bytes()

    assert run("restore", "--yes", file, "--data-dir", old)[0] == 0
    assert (old / "history" / "history.db").exists()
    (new / "pki" / "ca.crt").write_text("of another cluster")
    assert (
        run("restore", "--yes", file, "--data-dir", new, "--name=n1", "--address=127.0.0.3")[0] == 0
    )
    assert [path.parent.name for path in new.rglob("history")] == ["before-restore-1"]
