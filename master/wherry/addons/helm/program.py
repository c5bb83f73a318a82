"""Runs the program `helm`, which sees only the files that it is given.

A chart can make helm open any file: `"$ref": "file:///..."` in `values.schema.json` is enough. So
helm gets a root directory of its own, for one pass:

    /input   the chart, values, kubeconfig and authorities; its working directory
    /etc     copies of the master's `hosts` and `resolv.conf`
    /tmp     its home, and the only place that its user owns
"""

import asyncio
import contextlib
import os
import shutil
import ssl
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final

from wherry.addons.helm import confine
from wherry.addons.helm.inputs import AUTHORITIES, REGISTRY_CONFIG
from wherry.addons.helm.views import BlockedError

KUBECONFIG: Final = "kubeconfig"
_PREFIX: Final = "wherry-helm-"
_GET: Final = "install Helm 4 (conda-forge: kubernetes-helm) into /usr/local/bin on every master"
_BUNDLES: Final = ("/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt")
_PROXIES: Final = ("http_proxy", "https_proxy", "no_proxy")
_MESSAGE_CHARACTERS: Final = 2000
_POLL_S: Final = 0.1
_HOME: Final = "/tmp"  # noqa: S108


class HelmError(BlockedError):
    """helm has run and failed; the message is its own."""

    def __init__(self, message: str) -> None:
        super().__init__("HelmFailed", message)


class Helm:
    """helm in one root directory; `confined` makes it."""

    def __init__(self, program: str, directory: Path, environment: Mapping[str, str]) -> None:
        self._program = program
        self._directory = directory
        self._root = directory / "root"
        self._environment = environment

    def give(self, files: Mapping[str, bytes]) -> None:
        """Put files into helm's working directory; `AUTHORITIES` adds to those of the system."""
        for name, data in files.items():
            system = _system_authorities() if name == AUTHORITIES else b""
            _write(self._root / "input" / name, system + data)

    async def pull(self, arguments: Sequence[str]) -> str:
        """Run `helm pull ...`, and return the path at which helm finds the archive."""
        await self.run(arguments[0], f"--destination={_HOME}", *arguments[1:])
        archives = [p.name for p in (self._root / "tmp").iterdir() if p.name[0] != "."]
        if len(archives) != 1:
            raise HelmError(f"helm pull has left {len(archives)} files instead of one")
        return f"{_HOME}/{archives[0]}"

    async def check_version(self) -> None:
        """Raise `BlockedError` unless this is Helm 4."""
        version = (await self.run("version", "--template={{.Version}}")).strip()
        if not version.startswith("v4."):
            raise BlockedError("HelmMissing", f"{self._program} is {version[:40]}; {_GET}")

    async def run(self, *arguments: str, stdin: bytes = b"", deadline_s: float = 300) -> str:
        """Run helm and return what it has printed. Cancelling kills it.

        Raises:
            HelmError: helm has failed.
            BlockedError: helm could not be started.
        """
        script = (confine.__file__, str(os.getpid()), str(self._root), self._program)
        given, out, err = (self._directory / name for name in ("in", "out", "err"))
        if any("\0" in argument for argument in arguments):
            raise BlockedError("InvalidSpec", "a field of the spec has a NUL character")
        # Files, not pipes: the limit of helm's file size then bounds its output too.
        given.write_bytes(stdin)
        with given.open("rb") as source, out.open("wb") as stdout, err.open("wb") as stderr:
            # Popen uses vfork. The event loop would fork, and run gRPC's handlers in the child.
            process = subprocess.Popen(  # noqa: ASYNC220, S603
                [sys.executable, "-I", "-S", *script, *arguments],
                stdin=source,
                stdout=stdout,
                stderr=stderr,
                env=self._environment,
                start_new_session=True,
            )
        try:
            async with asyncio.timeout(deadline_s):
                while process.poll() is None:  # noqa: ASYNC110
                    await asyncio.sleep(_POLL_S)
        except TimeoutError:
            raise HelmError(f"helm {arguments[0]} has not ended within {deadline_s:g} s") from None
        finally:
            process.kill()
            process.wait()
        if process.returncode == confine.FAILED:
            raise BlockedError(
                "CannotConfine",
                f"{self._program} cannot run in a root directory of its own ({_error(err)}): it "
                "must be linked statically and executable by all, and the master needs root or "
                "user namespaces",
            )
        if process.returncode:
            raise HelmError(_error(err) or f"helm has ended with status {process.returncode}")
        return out.read_text(errors="replace")


@contextlib.contextmanager
def confined(*, driver: str = "secret", direct: str = "") -> Iterator[Helm]:
    """Make a root directory for helm, and remove it in the end.

    Args:
        driver: Where helm keeps its records.
        direct: An address that is not reached through the master's HTTP proxy.

    Raises:
        BlockedError: there is no helm, or the operating system refuses.
    """
    host = os.uname().nodename
    if sys.platform != "linux":
        raise BlockedError("CannotConfine", "the add-on helm needs Linux")
    if (program := shutil.which("helm")) is None:
        raise BlockedError("HelmMissing", f"{host} has no program helm on its PATH; {_GET}")
    try:
        with tempfile.TemporaryDirectory(prefix=f"{_PREFIX}{os.getpid()}-") as directory:
            _furnish(Path(directory) / "root")
            yield Helm(program, Path(directory), _environment(driver, direct))
    except OSError as error:
        raise BlockedError("CannotRun", f"helm cannot run on {host}: {error}") from error


def remove_leftovers() -> None:
    """Remove the directories of processes that were killed; they hold values and a token."""
    for path in Path(tempfile.gettempdir()).glob(f"{_PREFIX}*-*"):
        pid = path.name.removeprefix(_PREFIX).partition("-")[0]
        with contextlib.suppress(OSError):
            ours = pid.isdecimal() and path.lstat().st_uid == os.geteuid()
            if ours and not Path("/proc", pid).exists():
                shutil.rmtree(path)


def _furnish(root: Path) -> None:
    for path in (root, root / "input", root / "etc", root / "tmp"):
        path.mkdir()
        path.chmod(0o755)  # the parent of `root` keeps other users out
    if not os.geteuid():
        os.chown(root / "tmp", confine.USER, confine.USER)
    for name in ("hosts", "resolv.conf"):
        with contextlib.suppress(FileNotFoundError):
            _write(root / "etc" / name, Path("/etc", name).read_bytes())


def _write(path: Path, data: bytes) -> None:
    path.write_bytes(data)
    path.chmod(0o444 if not os.geteuid() else 0o600)


def _environment(driver: str, direct: str) -> dict[str, str]:
    proxies = {n.upper(): os.environ.get(n.upper()) or os.environ.get(n, "") for n in _PROXIES}
    return {
        **proxies,
        "NO_PROXY": f"{proxies['NO_PROXY']},{direct}",
        "HOME": _HOME,
        "KUBECONFIG": f"/input/{KUBECONFIG}",
        "SSL_CERT_FILE": f"/input/{AUTHORITIES}",
        "HELM_REGISTRY_CONFIG": f"/input/{REGISTRY_CONFIG}",
        "HELM_DRIVER": driver,
        "HELM_NO_PLUGINS": "1",
    }


def _system_authorities() -> bytes:
    for name in (ssl.get_default_verify_paths().cafile, *_BUNDLES):
        if name and Path(name).is_file():
            return Path(name).read_bytes() + b"\n"
    return b""


def _error(path: Path) -> str:
    """Return helm's error without the warnings before it; of a crash, the first lines."""
    with path.open(errors="replace") as file:
        text = "\n" + file.read(1 << 20)
    _, found, error = text.partition("\nError: ")
    return " ".join((error if found else text).split())[:_MESSAGE_CHARACTERS]
