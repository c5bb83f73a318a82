"""Explains each reference of an object to something that does not exist. Pure."""

from collections.abc import Iterator
from contextlib import suppress
from difflib import get_close_matches
from typing import Any, Final

from wherry.api import Json
from wherry.api.errors import BadRequestError, ForbiddenError, NotFoundError
from wherry.api.kinds import (
    INGRESS_CLASS,
    PERSISTENT_VOLUME_CLAIM,
    RUNTIME_CLASS,
    SECRET,
    SERVICE,
    SERVICE_ACCOUNT,
    STORAGE_CLASS,
    Kind,
)
from wherry.api.objects import Meta
from wherry.api.objects.acme import MANAGED_CERTIFICATE
from wherry.control.explanation import BROKEN, HINT, Ref
from wherry.explain.answer import Answer
from wherry.explain.reader import CachedReader
from wherry.explain.references import HARMLESS, Reference, references

_NO_CLASS: Final = "StorageClassNotFound"
_BUILT_IN_BINDINGS: Final = ("system:", "wherry:")
"""Name prefixes of built-in bindings, which also name the accounts of controllers that do not
run."""
_MAX_NAMES: Final = 3
_REMEDIES: Final = {
    INGRESS_CLASS: "name a class that exists, or create this one with spec.controller: wherry.io/ingress",
    RUNTIME_CLASS: "create the RuntimeClass, and give containerd a handler of that name",
}


def missing(kind: Kind, obj: Json, reader: CachedReader) -> tuple[Answer, ...]:
    """Return an answer for each object, data key or port that `obj` names but does not exist.

    References that the user may not read are skipped.
    """
    found: dict[tuple[Ref, str], Answer] = {}
    if obj["metadata"]["name"].startswith(_BUILT_IN_BINDINGS):
        return ()
    for each in references(kind, obj):
        with suppress(ForbiddenError, BadRequestError):
            for reason, lack, helps in _lacks(each, reader):
                about = Ref(each.kind, each.name, each.namespace * each.kind.namespaced)
                cause = f"{lack}, and {_field(each, reason)} names it: {each.effect}"
                found.setdefault(
                    (about, lack),
                    Answer(
                        about,
                        HINT if _is_harmless(each, obj, reader) else BROKEN,
                        reason,
                        cause,
                        helps,
                        culprit=_class_of(each, reader) if reason == _NO_CLASS else None,
                    ),
                )
    return tuple(found.values())


def _field(reference: Reference, reason: str) -> str:
    """Return the path of the field to correct: the name, or its sibling for a key or port."""
    holder = reference.field.rpartition(".")[0]
    if reason == "PortNotFound":
        return f"{holder}.port"
    if reason == "KeyNotFound":
        return f"{holder}.key" if holder.endswith("KeyRef") else f"{holder}.items"
    return reference.field


def _is_harmless(reference: Reference, obj: Json, reader: CachedReader) -> bool:
    """Tell whether a dangling reference, such as to a pull Secret, deserves only a hint.

    A binding's missing subject is not harmless if the binding's own namespace has a ServiceAccount
    of that name.
    """
    if reference.kind == SERVICE_ACCOUNT and reference.effect in HARMLESS:
        here = obj["metadata"].get("namespace")
        return not (here and reader.permitted(SERVICE_ACCOUNT, Meta, reference.name, here))
    return reference.effect in HARMLESS


def _class_of(claim: Reference, reader: CachedReader) -> Ref:
    found = reader.json(claim.kind, claim.name, claim.namespace) or {}
    return Ref(STORAGE_CLASS, found["spec"]["storageClassName"])


def _lacks(reference: Reference, reader: CachedReader) -> Iterator[tuple[str, str, str]]:
    """Yield (reason, what is missing, remedy) if the target of `reference` is lacking.

    The object itself may be missing, or its data key, its port or a claim's StorageClass.
    """
    kind = reference.kind
    target = reader.json(kind, reference.name, reference.namespace)
    if target is None and kind == SECRET and _is_ordered(reference, reader):
        return  # `acme.py` says how far the order is
    if target is None:
        where = f" in namespace {reference.namespace}" if kind.namespaced else ""
        yield "NotFound", f"does not exist{where}", _remedy(reference, reader)
    elif reference.key:
        keys = [*(target.get("data") or ()), *(target.get("binaryData") or ())]
        if reference.key not in keys:
            yield (
                "KeyNotFound",
                f"has no key {reference.key}",
                f"add it, or name one of its keys{_listed(keys)}",
            )
    elif kind == PERSISTENT_VOLUME_CLAIM and not target["spec"].get("volumeName"):
        name = target["spec"].get("storageClassName")
        if name and reader.json(STORAGE_CLASS, name) is None:
            helps = "create the class, or create the claim anew with one that exists"
            yield (
                _NO_CLASS,
                f"waits for StorageClass {name}, which does not exist",
                helps,
            )
    elif reference.port and kind == SERVICE and target["spec"].get("type") != "ExternalName":
        ports = target["spec"].get("ports") or ()
        known = [port[field] for port in ports for field in ("port", "name") if port.get(field)]
        if reference.port not in known:
            yield (
                "PortNotFound",
                f"has no port {reference.port}",
                f"name one of its ports{_listed(known)}",
            )


def _is_ordered(secret: Reference, reader: CachedReader) -> bool:
    return reader.permitted(MANAGED_CERTIFICATE, Meta, secret.name, secret.namespace) is not None


def _listed(values: list[Any]) -> str:
    return f" ({', '.join(map(str, values))})" if values else ""


def _remedy(reference: Reference, reader: CachedReader) -> str:
    kind, name = reference.kind, reference.name
    usual = _REMEDIES.get(kind, "create it, or correct the name")
    try:
        names = [each.metadata.name for each in reader.all(kind, Meta, reference.namespace)]
        for close in get_close_matches(name, names, 1, 0.8):
            return f"{usual}; there is {kind.kind.lower()}/{close}"
        for other in reader.all(kind, Meta, fields=f"metadata.name={name}"):
            if reference.field.startswith("subjects["):
                field = reference.field.removesuffix("name")
                return f"set {field}namespace to {other.metadata.namespace}, which has that account"
            return f"{usual}; there is one in namespace {other.metadata.namespace}"
        own = [each for each in names if each not in ("default", "kube-root-ca.crt")]
        if kind.namespaced and 0 < len(own) <= _MAX_NAMES:
            return f"{usual}; the namespace has {', '.join(own)}"
    except NotFoundError:
        return f"install what serves {kind.qualified}: the cluster has no such kind"
    except ForbiddenError:
        pass
    return usual
