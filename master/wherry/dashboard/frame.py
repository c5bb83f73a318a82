"""One tab of the browser: the bar, the navigation, and the view that the URL names."""

import asyncio
import json
from typing import Final

from nicegui import Client, ui

from wherry.api.errors import NotFoundError, WherryError
from wherry.dashboard import catalogue
from wherry.dashboard.cluster import Cluster
from wherry.dashboard.extension import Page
from wherry.dashboard.place import ALL_NAMESPACES, Place, parse_place
from wherry.dashboard.session import Session
from wherry.dashboard.source import PASSING
from wherry.dashboard.views.object import show_object
from wherry.dashboard.widgets import box, failure, icon, text

PAGES: Final[tuple[Page, ...]] = (*catalogue.PAGES,)


class Frame:
    """Runs one view at a time; it is the `Window` of their sessions."""

    def __init__(self, cluster: Cluster, client: Client, url: str) -> None:
        self.place = parse_place(url)
        self._cluster = cluster
        self._client = client
        self._moved = asyncio.Event()

    def go(self, url: str) -> None:
        """See `Window.go`."""
        self._client.run_javascript(f"wherry.go({json.dumps(parse_place(url).url)})")

    def remember(self, place: Place) -> None:
        """See `Window.remember`."""
        self.place = place
        self._client.run_javascript(f"history.replaceState(null, '', {json.dumps(place.url)})")

    def arrived(self, url: str) -> None:
        """Take note that the browser shows another URL."""
        self.place = parse_place(url)
        self._moved.set()

    async def run(self) -> None:
        """Draw the frame, and the views one after the other."""
        with box("w-app"):
            with box("w-bar", "header"):
                text("Wherry", "w-brand")
            with box("w-nav", "nav"):
                for page in PAGES:
                    with box("w-nav-item", "a", href=page.path):
                        icon(page.icon)
                        text(page.title)
            main = box("w-main", "main")
        while True:
            self._moved.clear()
            if "ns" not in self.place.query:
                self.remember(self.place.changed(ns=ALL_NAMESPACES))
            async with asyncio.TaskGroup() as tasks:
                shown = tasks.create_task(self._show(main))
                await self._moved.wait()
                shown.cancel()

    async def _show(self, main: ui.element) -> None:
        while True:
            main.clear()
            with main, box("w-view") as view:
                try:
                    async with asyncio.TaskGroup() as tasks:
                        await self._view(Session(self._cluster, self, tasks))
                        await asyncio.Future()
                except* WherryError as errors:
                    error = errors.exceptions[0]
                view.clear()
                failure(error)
            if not isinstance(error, PASSING):
                return
            await asyncio.sleep(2)

    async def _view(self, session: Session) -> None:
        for page in PAGES:
            if page.path == self.place.path:
                return await page.view(session)
        first, *rest = self.place.parts or [""]
        kind = self._cluster.kinds.get(first)
        if kind and len(rest) == 1 + kind.namespaced:
            return await show_object(session, kind, rest[-1], rest[0] if kind.namespaced else "")
        raise NotFoundError(f"The dashboard has no page {self.place.path}")
