"""Constrained impersonation: the right to act as another user for certain requests only. Pure.

In the place of `impersonate`, a client needs two kinds of permission:

    impersonate:MODE            on the identity, in the group authentication.k8s.io
    impersonate-on:MODE:VERB    on what it requests, for each VERB that it requests

    MODE              identity
    associated-node   the node on which the client's pod runs
    arbitrary-node    a node
    serviceaccount    a ServiceAccount
    user-info         any other user, with groups, uid and extra fields; never system:masters

Source: apiserver `filters/impersonation`.
"""

from collections.abc import Iterator, Sequence
from typing import Final

from msgspec.structs import replace

from wherry.apiserver.verbs import RequestAttributes, User
from wherry.pki.node_subjects import NODE_PREFIX, NODES

_AUTHN: Final = "authentication.k8s.io"
_NODE_NAME: Final = "authentication.kubernetes.io/node-name"
_STREAMS: Final = ("attach", "exec", "portforward")


def impersonation_modes(
    client: User, wanted: User, identity: Sequence[RequestAttributes], attributes: RequestAttributes
) -> Iterator[tuple[User, list[RequestAttributes]]]:
    """Yield (impersonated user, required permissions) for each impersonation mode that applies.

    Args:
        client: The authenticated user.
        wanted: The user that the Impersonate-* headers name.
        identity: The permissions that unconstrained impersonation needs: first for the user name,
            then for each other header.
        attributes: The request that the client makes as `wanted`.
    """
    name, *more = identity
    node = wanted.name.removeprefix(NODE_PREFIX) if wanted.name.startswith(NODE_PREFIX) else ""
    if node and not more:
        agent = User(wanted.name, (NODES, *wanted.groups))
        nodes = replace(name, resource="nodes", name=node)
        if list(client.extra.get(_NODE_NAME, ())) == [node]:
            yield (
                agent,
                _required_permissions("associated-node", [replace(nodes, name="*")], attributes),
            )
        yield agent, _required_permissions("arbitrary-node", [nodes], attributes)
    elif name.resource == "serviceaccounts":
        if not more:
            yield wanted, _required_permissions("serviceaccount", identity, attributes)
    elif not node and "system:masters" not in wanted.groups and all(map(_is_valid_header, more)):
        yield wanted, _required_permissions("user-info", identity, attributes)


def _is_valid_header(header: RequestAttributes) -> bool:
    """Tell whether an Impersonate-* header is valid: not empty, and an extra key has a domain."""
    return bool(header.name) and (header.resource != "userextras" or "/" in header.subresource)


def _required_permissions(
    mode: str, identity: Sequence[RequestAttributes], attributes: RequestAttributes
) -> list[RequestAttributes]:
    # A WebSocket begins with GET, and the right to read must not give a shell.
    verbs = (
        (attributes.verb, "create") if attributes.subresource in _STREAMS else (attributes.verb,)
    )
    return [
        *(replace(attributes, verb=f"impersonate-on:{mode}:{verb}") for verb in verbs),
        *(replace(each, verb=f"impersonate:{mode}", group=_AUTHN) for each in identity),
    ]
