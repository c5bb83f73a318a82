"""What can be added to the dashboard: a page, a tab of an object, a button of an object.

A view draws into the current NiceGUI slot. It may return, or go on for ever to keep what it drew
current: it is cancelled when the user leaves. A `WherryError` that it raises is shown in its place,
and after a failure that may pass it is run again.
"""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any

from wherry.api.kinds import Kind
from wherry.dashboard.cluster import Cluster
from wherry.dashboard.session import Session


@dataclass(slots=True)
class Subject:
    """The object of an object view; `obj` is replaced whenever the object changes."""

    kind: Kind
    name: str
    namespace: str
    obj: dict[str, Any]


@dataclass(frozen=True, slots=True)
class Page:
    """A view with a path of its own.

    Attributes:
        path: Such as `/deploy`. It hides a kind of that name.
        title: In the navigation and the window's title.
        icon: The name of a Material icon.
        view: Draws it.
        group: The heading of the navigation above it; "" is the top.
        past: Whether it can show a recorded moment.
        offered: Whether the navigation has it for this cluster.
    """

    path: str
    title: str
    icon: str
    view: Callable[[Session], Awaitable[None]]
    group: str = ""
    past: bool = False
    offered: Callable[[Cluster], bool] = lambda _: True


@dataclass(frozen=True, slots=True)
class Tab:
    """A tab of the object view; `name` is the URL's `tab`. Without `past` only the present has it."""

    name: str
    title: str
    view: Callable[[Session, Subject], Awaitable[None]]
    applies: Callable[[Subject], bool] = lambda _: True
    past: bool = False


@dataclass(frozen=True, slots=True)
class Action:
    """A button of the object view, in the present only.

    Attributes:
        title: Its text.
        icon: The name of a Material icon.
        run: Runs after a click, until the user leaves the view; a `WherryError` becomes a toast.
        applies: Whether this object has the button; asked again when the object changes.
        verb: The right on the object without which the button is not shown.
        subresource: The subresource that the right is about.
        danger: Whether it destroys.
    """

    title: str
    icon: str
    run: Callable[[Session, Subject], Awaitable[None]]
    applies: Callable[[Subject], bool] = lambda _: True
    verb: str = "patch"
    subresource: str = ""
    danger: bool = False
