"""`wherry dashboard` as a process, and Chromium in front of it.

    pytestmark = pytest.mark.needs("chromium-headless-shell")

    with dashboard(kubeconfig) as served, chromium() as browser, tab(browser, served) as page:
        go(page, "/pods?ns=default")

`tab` fails if the browser's console had an error or the page asked another host for anything, and
`dashboard` fails if the process wrote a traceback.
"""

import re
import select
import shutil
import socket
import socketserver
import sys
import tempfile
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from playwright.sync_api import Browser, Locator, Page, ViewportSize, expect, sync_playwright

from support import forks
from support.waiting import until

BROWSER = "chromium-headless-shell"
"""Chromium without its own user interface, which Playwright takes for headless runs too."""
PATIENCE_MS = 90_000
QUIET = (
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--no-first-run",
    "--disable-quic",
    "--disable-gpu",
)


@dataclass(frozen=True)
class Served:
    origin: str
    key: str
    pid: int

    def url(self, path: str = "/") -> str:
        return f"{self.origin}{path}#key={self.key}"


@contextmanager
def dashboard(
    kubeconfig: Path | str, *, wherry: tuple[str, ...] = forks.WHERRY, port: int = 0
) -> Iterator[Served]:
    command = [
        *wherry,
        "dashboard",
        "--no-browser",
        "--port",
        str(port),
        "--kubeconfig",
        kubeconfig,
    ]
    with (
        tempfile.NamedTemporaryFile() as output,
        tempfile.TemporaryFile("w+") as errors,
        forks.popen(command, stdout=output, stderr=errors) as process,
    ):
        try:
            printed = Path(output.name).read_text
            until(lambda: "\n" in printed() or process.poll() is not None, "the dashboard's URL")
            found = re.search(r"(http://[\d.:]+)/#key=(\S+)", printed())
            if found:
                yield Served(found[1], found[2], process.pid)
        finally:
            process.terminate()
            try:
                process.wait(60)
            finally:
                process.kill()
                errors.seek(0)
                written = errors.read()
                print(written, end="", file=sys.stderr)
    assert found, written
    assert "Traceback" not in written, written
    assert process.returncode == 0


@contextmanager
def chromium() -> Iterator[Browser]:
    expect.set_options(timeout=PATIENCE_MS)
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(
            executable_path=shutil.which(BROWSER), args=QUIET, timeout=PATIENCE_MS
        )
        try:
            yield browser
        finally:
            browser.close()


@contextmanager
def tab(
    browser: Browser,
    served: Served,
    path: str = "/",
    *,
    size: tuple[int, int] = (1360, 860),
    frames: list[str] | None = None,
    expected_error: str = "net::ERR_NETWORK_CHANGED",
    **options: Any,
) -> Iterator[Page]:
    """Yield a page with the frame drawn; `options` are Playwright's, such as `color_scheme`.

    `frames` gets all that the page's socket receives. `expected_error` is a pattern of errors in
    the console that are no failure. Chromium ends its requests with the default one when the
    machine gains an address, as by a lab of another test.
    """
    viewport: ViewportSize = {"width": size[0], "height": size[1]}
    problems: list[str] = []
    with browser.new_context(viewport=viewport, **options) as context:
        context.set_default_timeout(PATIENCE_MS)
        page = context.new_page()
        page.on("console", lambda said: problems.extend([said.text] * (said.type == "error")))
        page.on("pageerror", lambda error: problems.append(str(error)))
        own = (f"{served.origin}/", "data:", "blob:")
        page.on("request", lambda r: problems.extend([r.url] * (not r.url.startswith(own))))
        if frames is not None:
            page.on("websocket", lambda s: s.on("framereceived", lambda f: frames.append(str(f))))
        try:
            page.goto(served.url(path))
            page.wait_for_selector(".w-view", state="attached")
            yield page
        finally:
            print(*problems, sep="\n", end="", file=sys.stderr)
    assert [each for each in problems if not re.search(expected_error, each)] == []


def go(page: Page, url: str) -> None:
    """Follow a link to `url`, and return when the view before it is gone."""
    page.evaluate(
        (
            "url => { document.querySelectorAll('.w-view').forEach(v => v.left = true); "
            "wherry.go(url) }"
        ),
        url,
    )
    page.wait_for_function("() => [...document.querySelectorAll('.w-view')].every(v => !v.left)")


def press(scope: Page | Locator, title: str) -> None:
    scope.get_by_role("button", name=title, exact=True).click()


_EDITOR = '(await import("nicegui-codemirror")).EditorView.findFromDOM(element)'


def editor_text(page: Page) -> str:
    """Return the editor's whole text, of which the page has only the lines in sight."""
    script = f"async element => String({_EDITOR}.state.doc)"
    return str(page.locator(".cm-content").evaluate(script))


def paste(page: Page, text: str) -> None:
    """Replace the editor's text, as by Ctrl-A and a paste."""
    page.locator(".cm-content").evaluate(
        f"""async (element, insert) => {{
            const view = {_EDITOR};
            view.dispatch({{ changes: {{ from: 0, to: view.state.doc.length, insert }} }});
        }}""",
        text,
    )


BROKEN_SOCKET = "WebSocket|net::ERR_|Failed to fetch"
"""What the console says when the page loses its dashboard."""


class Cable(socketserver.ThreadingTCPServer):
    """Forwards a port of loopback to `port`, as `ssh -L` does, with faults to switch on.

    Attributes:
        plugged: Without it, connections end.
        dropping: Data towards `port` is lost. That ends with `reset`, as it would in TCP.
        holding: Data towards `port` waits, except a TLS hello: connecting has a short time limit.
        swallowed: How many bytes were lost.
    """

    daemon_threads = True

    def __init__(self, port: int) -> None:
        super().__init__(("127.0.0.1", 0), socketserver.BaseRequestHandler)
        self.port = port
        self.plugged = True
        self.dropping = False
        self.holding = False
        self.swallowed = 0
        self._resets = 0

    @property
    def own_port(self) -> int:
        return int(self.socket.getsockname()[1])

    def reset(self) -> None:
        """End the open connections, and let new ones work."""
        self._resets += 1
        self.dropping = False

    def finish_request(self, request: Any, client_address: Any) -> None:
        resets = self._resets
        has_greeted = False
        with suppress(OSError), socket.create_connection(("127.0.0.1", self.port)) as far:
            while self.plugged and resets == self._resets:
                for end in select.select([request, far], [], [], 0.05)[0]:
                    if not (data := end.recv(65536)):
                        return
                    if end is far:
                        request.sendall(data)
                    elif self.dropping or resets != self._resets:
                        self.swallowed += len(data)
                    else:
                        if has_greeted:
                            until(lambda: not self.holding, "the end of the hold")
                        has_greeted = True
                        far.sendall(data)


@contextmanager
def cable_to(url: str) -> Iterator[Cable]:
    with Cable(urlsplit(url).port or 0) as cable:
        threading.Thread(target=cable.serve_forever, daemon=True).start()
        try:
            yield cable
        finally:
            cable.plugged = False
            cable.holding = False
            cable.shutdown()


def kubeconfig_through(cable: Cable, kubeconfig: Path, folder: Path) -> Path:
    """Write a copy of `kubeconfig` that reaches the API server through `cable`."""
    copy = folder / "kubeconfig"
    copy.write_text(kubeconfig.read_text().replace(f":{cable.port}", f":{cable.own_port}"))
    return copy
