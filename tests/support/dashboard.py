"""`wherry dashboard` as a process, and Chromium in front of it.

    pytestmark = pytest.mark.needs("chromium-headless-shell")

    with dashboard(kubeconfig) as served, chromium() as browser, tab(browser, served) as page:
        go(page, "/pods?ns=default")

`tab` fails if the browser's console had an error or the page asked another host for anything, and
`dashboard` fails if the process wrote a traceback.
"""

import re
import shutil
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from playwright.sync_api import Browser, Page, ViewportSize, expect, sync_playwright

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
    kubeconfig: Path | str, *, wherry: tuple[str, ...] = forks.WHERRY
) -> Iterator[Served]:
    command = [*wherry, "dashboard", "--no-browser", "--port", "0", "--kubeconfig", kubeconfig]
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
    **options: Any,
) -> Iterator[Page]:
    """Yield a page with the frame drawn; `options` are Playwright's, such as `color_scheme`.

    `frames` gets all that the page's socket receives.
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
    # Chromium ends its requests when the machine gains an address, as by a lab of another test.
    assert [each for each in problems if not each.endswith("net::ERR_NETWORK_CHANGED")] == []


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
