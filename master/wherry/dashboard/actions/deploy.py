"""The page Deploy: a form for a Deployment with its Service, or any YAML."""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from wherry.api.errors import BadRequestError
from wherry.api.kinds import DEPLOYMENT
from wherry.api.yaml_text import encode_all
from wherry.dashboard.actions import writes
from wherry.dashboard.actions.manifests import Form, from_form, from_yaml
from wherry.dashboard.actions.plans import command_line
from wherry.dashboard.actions.review import Review
from wherry.dashboard.actions.writes import Outcome
from wherry.dashboard.controls import choice, entry, labelled, yaml_editor
from wherry.dashboard.drafts import Draft
from wherry.dashboard.extension import Page
from wherry.dashboard.session import Session
from wherry.dashboard.widgets import box, button, command, heading, state, text, toast

_SERVICES: Final = {
    "ClusterIP": "Inside the cluster (ClusterIP)",
    "NodePort": "On a port of each node (NodePort)",
    "LoadBalancer": "On its own address (LoadBalancer)",
    "": "No Service",
}
_DRAFT: Final = "deploy"


def _namespace(session: Session) -> str:
    return session.namespace or session.api.config.namespace


async def _may_deploy(session: Session) -> bool:
    return await session.may("create", DEPLOYMENT, _namespace(session))


async def _deploy(session: Session) -> None:
    namespace = _namespace(session)
    with heading("Deploy"):
        pass
    if not await _may_deploy(session):
        detail = f"You may not create Deployments in {namespace}. Choose another namespace."
        state("lock", "Forbidden", detail)
        return
    by_yaml = session.place.query.get("by") == "yaml"
    with box("w-tabs", "nav"):
        for title, by, current in (("Form", "", not by_yaml), ("YAML", "yaml", by_yaml)):
            url = session.url("/deploy", by=by)
            text(title, "w-tab", "a", href=url, aria_current="page" if current else "false")
    (_by_yaml if by_yaml else _by_form)(session, namespace)


def _deployed(session: Session, outcomes: Sequence[Outcome]) -> None:
    """Show a toast with the results, then open the first workload, or else the first object."""
    said = [f"{each.title} is {each.result}." for each in outcomes]
    warnings = [note for each in outcomes for note in each.notes]
    summary = said if len(said) <= 3 else [f"{len(said)} objects are applied."]
    toast(" ".join([*summary, *warnings[:5]]), "waiting" if warnings else "fine")
    first = next((o for o in outcomes if "template" in (o.obj.get("spec") or ())), outcomes[0])
    if first.kind:
        meta = first.obj["metadata"]
        session.go(session.url_of(first.kind, meta["name"], meta.get("namespace", "")))


def _by_form(session: Session, namespace: str) -> None:
    form = Form(namespace=namespace)

    async def write(dry_run: bool) -> list[Outcome]:  # noqa: FBT001
        return await writes.deploy(session.api, from_form(form), "", dry_run=dry_run, create=True)

    def show() -> None:
        review.outdated()
        try:
            manifests = encode_all(from_form(form), allow_unicode=True)
        except BadRequestError:
            manifests = ""
        shown.text = command_line(session.cluster.flags, ("create", "-f", "-"), manifests)

    def change(field: str, value: str) -> None:
        setattr(form, field, value)
        show()

    with box("w-workbench w-fill"):
        with box("w-card", "section"), box("w-form"):
            _fields(form, change)
        review = Review(session, "Deploy", write, partial(_deployed, session))
    with box("w-long"):
        shown = command("")
    show()


def _fields(form: Form, change: Callable[[str, str], None]) -> None:
    def ask(label: str, field: str, example: str = "", hint: str = "", rows: int = 1) -> None:
        with labelled(label, hint):
            entry(label, getattr(form, field), partial(change, field), example, rows=rows)

    ask("Name", "name", "web")
    ask("Namespace", "namespace")
    ask("Image", "image", "nginx")
    ask("Replicas", "replicas")
    ask("Port", "port", "80", "A Service needs a port.")
    with labelled("Service"):
        choice("Service", _SERVICES, form.service, partial(change, "service"))
    ask("CPU request", "cpu", "100m")
    ask("Memory request", "memory", "64Mi")
    with box("w-span"):
        ask("Command", "command", "", "Instead of the image's own. Quotes work as in a shell.")
    with box("w-span"):
        ask("Environment", "environment", "NAME=value", "One variable on each line.", rows=2)


def _by_yaml(session: Session, namespace: str) -> None:
    force = False
    drafts = session.cluster.drafts
    earlier = drafts.get(_DRAFT)

    def deployed(outcomes: Sequence[Outcome]) -> None:
        drafts.discard(_DRAFT)
        _deployed(session, outcomes)

    async def write(dry_run: bool) -> list[Outcome]:  # noqa: FBT001
        objects = from_yaml(editor.value)
        return await writes.deploy(session.api, objects, namespace, dry_run=dry_run, force=force)

    def show(*, forced: bool = False) -> None:
        nonlocal force
        force = forced
        drafts.keep(_DRAFT, Draft(editor.value))
        review.outdated()
        try:
            named = {obj["metadata"].get("namespace") for obj in from_yaml(editor.value)}
        except BadRequestError:
            named = set()
        # With -n, kubectl refuses an object that names another namespace.
        where = ("-n", namespace) if named <= {None, namespace} else ()
        forcing = ("--force-conflicts",) if force else ()
        arguments = ("apply", "--server-side", *forcing, *where, "-f", "-")
        shown.text = command_line(session.cluster.flags, arguments, editor.value)

    def take_over() -> None:
        show(forced=True)
        review.check()

    with box("w-workbench w-fill"):
        with box("w-card", "section"):
            with box("w-toolbar"):
                text("Manifests", tag="h2")
                text(f"Objects that name no namespace go to {namespace}", "w-muted")
            editor = yaml_editor(earlier.text if earlier else "", lambda: show())
        review = Review(
            session,
            "Deploy",
            write,
            deployed,
            lambda _: button("Force, and take ownership of these fields", take_over),
        )
    editor.map_key("Mod-s", review.check)
    with box("w-long"):
        shown = command("")
    show()


DEPLOY: Final = Page("/deploy", "Deploy", "add_circle_outline", _deploy, allowed=_may_deploy)
