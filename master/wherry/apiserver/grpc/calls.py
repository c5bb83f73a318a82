"""What every gRPC call goes through: it is authenticated, authorized, performed and counted."""

import logging
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, NamedTuple, TypeVar

import grpc.aio

from wherry.api.clock import Clock
from wherry.api.errors import InternalError, NotFoundError, StatusError
from wherry.apiserver.access.gate import Gate, acting, authorize, bearer, selected
from wherry.apiserver.grpc.message import check_asked, manager
from wherry.apiserver.serving.metrics import NO_RESOURCE, Metrics, address_of
from wherry.apiserver.verbs import Action, Context, check_segment, check_served
from wherry.kinds.catalogue import Catalogue

log = logging.getLogger(__name__)

_BUG = "an internal error occurred; see the server's log"
_SELECTING = ("list", "watch", "deletecollection")
T = TypeVar("T")
Call = grpc.aio.ServicerContext[Any, Any]


class Caller(NamedTuple):
    """What a call says about its client: a certificate or a token, and the metadata."""

    certificate: bytes | None
    token: str
    metadata: Sequence[tuple[str, str]]


def caller_of(call: Call) -> Caller:
    """Return who calls. A token counts before the certificate, which every connection has."""
    metadata = [(k, v) for k, v in call.invocation_metadata() or () if isinstance(v, str)]
    if token := bearer(dict(metadata).get("authorization", "")):
        return Caller(None, token, metadata)
    properties = call.auth_context()
    own, others = (properties.get(name) or () for name in ("x509_pem_cert", "x509_pem_cert_chain"))
    return Caller(b"".join((*own, *others)), "", metadata)


class Calls:
    """Carries out requests; each write of a batch is one. With `usage`, metrics.k8s.io is served."""

    def __init__(
        self, gate: Gate, catalogue: Catalogue, *, clock: Clock, metrics: Metrics, usage: bool
    ) -> None:
        self._gate = gate
        self._catalogue = catalogue
        self._clock = clock
        self._metrics = metrics
        self._usage = usage

    async def answer(
        self,
        caller: Caller,
        verb: str,
        request: Any,
        perform: Callable[[Context, Action], Awaitable[T]],
    ) -> T:
        """Return what `perform` returns, if the caller may.

        Raises:
            StatusError: the request is refused or fails; a bug ends as InternalError.
        """
        began = self._clock.monotonic()
        action = self._action(verb, request)
        asked = None if action is None else action.attributes
        code = 200
        try:
            user = await self._gate.authenticate(caller.certificate, caller.token)
            acts_as = acting(self._gate, user, caller.metadata)
            action = _checked(action, request)
            authorize(
                self._gate, acts_as, selected(action.attributes, getattr(request, "fields", ""))
            )
            return await perform(Context(acts_as, field_manager=manager(user, request)), action)
        except StatusError as error:
            code = error.code
            raise
        except Exception as bug:
            code = 500
            log.exception("%s failed", verb)
            raise InternalError(_BUG) from bug
        finally:
            # Labels are bounded, what clients send is not.
            address = NO_RESOURCE if asked is None else address_of(asked)
            self._metrics.count("grpc", verb, address, code, self._clock.monotonic() - began)

    def _action(self, verb: str, request: Any) -> Action | None:
        """Return what a request is about, None if there is no such resource."""
        asked = request.resource
        address = asked.group, asked.version, asked.plural
        resource = self._catalogue.at(*address)
        if resource is None and self._usage:
            resource = self._catalogue.at(*address, by="metrics")
        subresource = getattr(request, "subresource", "")
        if resource is None or (subresource and resource.subresource(subresource) is None):
            return None
        namespace = request.namespace if resource.kind.namespaced else ""
        return Action(verb, resource, namespace, getattr(request, "name", ""), subresource)


def _checked(action: Action | None, request: Any) -> Action:
    """Refuse what could not be asked over REST."""
    if action is None:
        raise NotFoundError("the server could not find the requested resource")
    check_segment("Namespace", request.namespace)
    check_segment("Name", action.name)
    check_served(action)
    if action.verb in _SELECTING:
        check_asked(request.labels, request.fields, getattr(request, "continue_token", ""))
    return action
