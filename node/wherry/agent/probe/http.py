"""The `httpGet` of probes and hooks, with the kubelet's headers, redirects and messages."""

import asyncio
import re
import ssl
from typing import Final
from urllib.parse import SplitResult, quote, urljoin, urlsplit

from wherry.agent.spec.lifecycle_views import HttpGetAction
from wherry.api import version
from wherry.api.dialing import dial_failure
from wherry.api.errors import UnavailableError

MOST_REQUESTS: Final = 10
_REDIRECTS: Final = (301, 302, 303, 307, 308)
_STATUS: Final = re.compile(rb"HTTP/\d\.\d +(\d{3})\s")
_CONTROL: Final = re.compile(r"[\x00-\x08\x0a-\x1f\x7f]")


def host_port(host: str, port: int) -> str:
    """Return HOST:PORT, an IPv6 address in brackets."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


async def http_get(
    action: HttpGetAction, host: str, port: int, timeout_s: float, purpose: str
) -> int:
    """Return the last answer's status; a redirect is followed only if it stays on `host`.

    Raises:
        UnavailableError: there was no answer.
    """
    url = f"{action.scheme.lower()}://{host_port(host, port)}/{action.path.removeprefix('/')}"
    headers = [(h.name.title(), h.value) for h in action.http_headers]
    try:
        async with asyncio.timeout(timeout_s):
            for _ in range(MOST_REQUESTS):
                status, location = await _ask(urlsplit(url), headers, purpose)
                if status not in _REDIRECTS or not location:
                    return status
                if urlsplit(location).hostname not in (None, host.lower()):
                    return status
                if urlsplit(location).netloc:
                    headers = [header for header in headers if header[0] != "Host"]
                url = urljoin(url, location)
        why = f"stopped after {MOST_REQUESTS} redirects"
    except TimeoutError:
        why = "context deadline exceeded (Client.Timeout exceeded while awaiting headers)"
    except ssl.SSLError as error:
        why = f"tls: {error.reason}"
    except OSError as error:
        why = f"dial tcp {urlsplit(url).netloc}: {dial_failure(error)}"
    except ValueError as error:
        why = str(error)
    raise UnavailableError(f'Get "{url}": {why}')


async def _ask(url: SplitResult, headers: list[tuple[str, str]], purpose: str) -> tuple[int, str]:
    request, context = _request(url, headers, purpose), None
    if url.scheme == "https":  # a probe asks whether the server is up, not who it is
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    port = url.port or (443 if context else 80)
    reader, writer = await asyncio.open_connection(url.hostname, port, ssl=context)
    try:
        writer.write(request)
        status, location = await _head(reader)
        while status < 200 and status != 101:
            status, location = await _head(reader)
        return status, location
    finally:
        writer.close()


def _request(url: SplitResult, given: list[tuple[str, str]], purpose: str) -> bytes:
    """Return the request; a given header replaces the default one, and an empty one removes it."""
    defaults = {
        "User-Agent": f"kube-{purpose}/{version.MAJOR}.{version.MINOR}",
        "Accept": "*/*",
        "Connection": "close",
    }
    first = dict(reversed(given))
    headers = [("Host", first.get("Host") or url.netloc)]
    headers += [(name, value) for name, value in defaults.items() if name not in first]
    headers += [(n, value) for n, value in given if n != "Host" and (value or n not in defaults)]
    for name, value in headers:
        if _CONTROL.search(name + value):
            raise ValueError(f'net/http: invalid header field value for "{name}"')
    target = (url.path or "/") + (f"?{url.query}" if url.query else "")
    target = quote(target, safe="!$%&'()*+,/:;=?@[]")
    lines = [f"GET {target} HTTP/1.1", *(f"{name}: {value}" for name, value in headers), "", ""]
    return "\r\n".join(lines).encode()


async def _head(reader: asyncio.StreamReader) -> tuple[int, str]:
    """Read status and Location.

    Not by `wherry.http.client`, which insists on CR LF: scripts answer probes with `echo | nc -l`.
    """
    line, location = await reader.readline(), ""
    status = _STATUS.match(line)
    if status is None:
        raise ValueError("net/http: HTTP/1.x transport connection broken" if line else "EOF")
    while line := (await reader.readline()).strip():
        name, _, value = line.decode(errors="replace").partition(":")
        if name.lower() == "location":
            location = value.strip()
    return int(status[1]), location
