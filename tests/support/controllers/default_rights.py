"""Checks each call of a component against the default roles, so that its stories test its rights
too.
"""

import inspect
from functools import cache
from typing import Any

from wherry.apiserver.access.authorization import node
from wherry.apiserver.access.authorization.default_roles import default_roles_and_bindings
from wherry.apiserver.access.authorization.rbac import RbacAuthorizer
from wherry.apiserver.access.gate import with_field_selector
from wherry.apiserver.verbs import RequestAttributes, User
from wherry.client.api import Api

MANAGER = "system:kube-controller-manager"
_VERBS = {"apply": "patch", "delete_collection": "deletecollection"}


@cache
def default_rbac() -> RbacAuthorizer:
    rbac = RbacAuthorizer()
    for obj in default_roles_and_bindings():
        rbac.add(obj)
    return rbac


@cache
def _parameters(method: str) -> list[str]:
    return list(inspect.signature(getattr(Api, method)).parameters)[1:]


def user_named(name: str) -> User:
    """Return a component's user, with the groups of its certificate."""
    if name.startswith("system:node:"):
        return User(name, ("system:nodes",))
    return User(name, ("system:masters",) if name == "admin" else ())


class Rights:
    """An `Api` that passes all calls on; `lacking` collects those that the user may not make."""

    def __init__(self, api: Any, user: str, lacking: set[tuple[str, RequestAttributes]]) -> None:
        self._api = api
        self._user = user_named(user)
        self.lacking = lacking
        self.related: node.Related = lambda *_: False

    def acting_as(self, user: str) -> "Rights":
        return Rights(self._api, user, self.lacking)

    def __getattr__(self, method: str) -> Any:
        def call(*args: Any, **options: Any) -> Any:
            given = dict(zip(_parameters(method), args, strict=False)) | options
            kind = given["kind"]
            verb = _VERBS.get(method, method)
            where = (given.get(each, "") for each in ("subresource", "namespace", "name"))
            asked = RequestAttributes(verb, kind.group, kind.version, kind.plural, *where)
            self._check(with_field_selector(asked, given.get("fields", "")))
            return getattr(self._api, method)(*args, **options)

        return call

    def _check(self, asked: RequestAttributes) -> None:
        name = node.node_name_of_user(self._user)
        as_node = name and node.authorize_node(name, asked, self.related).allowed
        if not as_node and not default_rbac().authorize(self._user, asked).allowed:
            self.lacking.add((self._user.name, asked))
