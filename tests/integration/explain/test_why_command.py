"""`wherry why` with an ordinary kubeconfig, against a whole API server in this process."""

import asyncio
import json
import socket
from base64 import b64encode
from pathlib import Path
from typing import Any

import orjson
import pytest
import yaml
from click.testing import CliRunner

from support.apiserver.world import running_apiserver
from support.objects.scheduling import node_object, pod_object
from support.pki.certificates import TestPki
from wherry.api.errors import ConfigError, NotFoundError, UnavailableError
from wherry.api.kinds import NAMESPACE, NODE, POD
from wherry.apiserver.registry.local_api import LocalApi
from wherry.apiserver.verbs import User
from wherry.cli.why import command
from wherry.pki.tls import TlsFiles


def kubeconfig(path: Path, server: str, cluster: Any, user: Any) -> Path:
    """Write a kubeconfig whose context is in namespace shop."""
    context = {"cluster": "c", "user": "u", "namespace": "shop"}
    content = {
        "current-context": "x",
        "contexts": [{"name": "x", "context": context}],
        "clusters": [{"name": "c", "cluster": {"server": server, **cluster}}],
        "users": [{"name": "u", "user": user}],
    }
    path.write_text(yaml.safe_dump(content))
    return path


def test_why_works_with_kubeconfig_file_paths_and_inline_data(tmp_path: Path) -> None:
    async def main() -> None:
        async with running_apiserver(TestPki(tmp_path)) as running:
            api = LocalApi(running.registry, User("admin", ("system:masters",)))
            for name, cpu in (("a", "4"), ("b", "2")):
                await api.create(NODE, orjson.dumps(node_object(name, cpu=cpu)))
            await api.create(NAMESPACE, b'{"metadata": {"name": "shop"}}')
            tolerations = [{"operator": "Exists"}]  # new nodes are not ready
            pod = pod_object("p", cpu="6", namespace="shop", tolerations=tolerations)
            pod["spec"]["containers"][0]["image"] = "web"
            await api.create(POD, orjson.dumps(pod), "shop")
            with socket.socket() as closed:
                closed.bind(("127.0.0.1", 0))  # nobody listens: connections are refused
                away = f"https://127.0.0.1:{closed.getsockname()[1]}"
                await asyncio.to_thread(ask, running.url, running.admin, away)

    def ask(url: str, admin: TlsFiles, away: str) -> None:
        named = {"certificate-authority": str(admin.ca)}
        pair = {"client-certificate": str(admin.cert), "client-key": str(admin.key)}
        file = kubeconfig(tmp_path / "files", url, named, pair)

        def run(*words: str) -> str:
            arguments = [*words, "--kubeconfig", str(file)]
            return CliRunner().invoke(command, arguments, catch_exceptions=False).output

        text = run("po/p")
        assert text.startswith(
            "pod/p is Pending, because it fits on none of the 2 nodes: insufficient cpu"
        )
        assert (
            "What helps: lower the CPU request from 6 to 4 in a new pod, and it fits on a." in text
        )
        assert "NodeResourcesFit" in run("pods", "p", "-v")
        with pytest.raises(NotFoundError, match="there is one in namespace shop"):
            run("pod/p", "-n", "other")
        data = {
            f"{key}-data": b64encode(Path(value).read_bytes()).decode()
            for key, value in {**named, **pair}.items()
        }
        file = kubeconfig(tmp_path / "data", url, data, data)
        answer = json.loads(run("pod", "p", "-o", "json"))
        assert answer["details"]["changes"][0] == {
            "change": "lower the CPU request from 6 to 4",
            "node": "a",
            "command": "",
        }
        file = kubeconfig(tmp_path / "untrusted", url, {}, data)
        with pytest.raises(ConfigError, match="a certificate that the kubeconfig does not trust"):
            run("pod/p")
        file = kubeconfig(tmp_path / "away", away, data, data)
        with pytest.raises(UnavailableError, match="refused"):
            run("pod/p")

    asyncio.run(main())
