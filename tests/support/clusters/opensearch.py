"""A real OpenSearch from conda-forge, with one node, no security plugin, and data of its own."""

import json
import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from urllib.parse import urlencode

from support.clusters.lab import get
from support.programs import CONDA_FORGE, missing
from support.waiting import until

PREFIX = CONDA_FORGE.parents[1] / "opensearch"
NOBODY = 65534
"""OpenSearch refuses to run as root."""


class OpenSearch:
    """Listens on `address` only; its data outlives each `running`."""

    def __init__(self, directory: Path, address: str, port: int) -> None:
        self.url = f"http://{address}:{port}"
        self._directory = directory
        self._settings = {
            "discovery.type": "single-node",
            "http.host": address,
            "http.port": port,
            "transport.host": "127.0.0.1",
            "transport.port": 0,
            "cluster.routing.allocation.disk.threshold_enabled": "false",
        }

    @contextmanager
    def running(self) -> Iterator[None]:
        """Start it, and kill it at the end."""
        home = self._directory / "home"
        environment = {
            "PATH": os.defpath,
            "OPENSEARCH_JAVA_HOME": str(self._directory / "jvm/lib/jvm"),
            "OPENSEARCH_TMPDIR": str(home / "logs"),
            "OPENSEARCH_JAVA_OPTS": "-Xms384m -Xmx384m -XX:TieredStopAtLevel=1",
        }
        command = [home / "bin/opensearch", *(f"-E{k}={v}" for k, v in self._settings.items())]
        log = self._directory / "output"
        with (
            log.open("w") as output,
            subprocess.Popen(
                command,
                cwd=home,
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                user=NOBODY,
                group=NOBODY,
                extra_groups=(),
            ) as process,
        ):

            def serves() -> str | None:
                assert process.poll() is None, log.read_text()[-4000:]
                return get(f"{self.url}/_cluster/health?wait_for_status=yellow")

            try:
                until(serves, "OpenSearch", timeout_s=600)
                yield
            finally:
                process.kill()

    def documents(self, index: str, query: str) -> list[dict]:
        """The documents that match a query string."""
        answer = get(f"{self.url}/{index}/_search?{urlencode({'q': query, 'size': 10000})}")
        return [hit["_source"] for hit in json.loads(answer)["hits"]["hits"]] if answer else []


@contextmanager
def opensearch(address: str, port: int) -> Iterator[OpenSearch]:
    """Copy the installation to where an unprivileged user can read it."""
    if not (PREFIX / "bin/opensearch").exists():
        missing("OpenSearch", "run scripts/programs --release")
    with tempfile.TemporaryDirectory(prefix="wherry-opensearch-") as name:
        directory = Path(name)
        directory.chmod(0o755)
        home = shutil.copytree(PREFIX / "libexec/opensearch", directory / "home")
        shutil.copytree(PREFIX / "lib", directory / "jvm/lib", symlinks=True)
        for folder in ("data", "logs", "plugins", "config", "extensions"):
            (home / folder).mkdir(exist_ok=True)
            os.chown(home / folder, NOBODY, NOBODY)
        yield OpenSearch(directory, address, port)
