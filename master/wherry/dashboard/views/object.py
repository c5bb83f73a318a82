"""One object: its title, its buttons, and its tabs."""

from wherry.api.kinds import Kind
from wherry.dashboard import catalogue
from wherry.dashboard.extension import Subject
from wherry.dashboard.session import Session
from wherry.dashboard.widgets import box, button, heading, text


async def show_object(session: Session, kind: Kind, name: str, namespace: str) -> None:
    """Draw the object view."""
    subject = Subject(kind, name, namespace, await session.get(kind, name, namespace))
    with heading(name, kind.kind):
        for action in catalogue.ACTIONS:
            if action.applies(subject):
                button(
                    action.title,
                    lambda action=action: session.spawn(action.run(session, subject)) and None,
                    symbol=action.icon,
                    look="danger" if action.danger else "",
                )
    tabs = [tab for tab in catalogue.TABS if tab.applies(subject)]
    with box("w-tabs", "nav"):
        for tab in tabs:
            text(tab.title, "w-tab", "a", href=session.url_of(kind, name, namespace, tab=tab.name))
    with box("w-panel"):
        for tab in tabs:
            if tab.name == session.place.query.get("tab"):
                await tab.view(session, subject)
