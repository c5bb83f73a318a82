"""Performs the verbs on resources over REST: decodes options and bodies, encodes responses."""

import asyncio
import re
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Sequence
from dataclasses import replace
from functools import partial
from typing import Any

import orjson

from wherry.api.clock import Clock
from wherry.api.errors import BadRequestError, InvalidError, MethodNotAllowedError, StatusError
from wherry.api.objects import Decoder, Meta
from wherry.apiserver.bodies.decode import decode_object, decode_options, decode_patch, strictly
from wherry.apiserver.bodies.patch import operation_of, unknown_members
from wherry.apiserver.long_work import computed, is_large
from wherry.apiserver.metrics import Metrics
from wherry.apiserver.rest.accept import OBJECT, TABLE, YAML, Form, negotiate, patch_type
from wherry.apiserver.rest.query import (
    add_write_options,
    check_selectors,
    delete_options,
    include_object,
    list_options,
    watch_options,
)
from wherry.apiserver.rest.render import (
    PIECE_BYTES,
    YAML_TYPE,
    LiveLines,
    WatchRenderer,
    as_yaml,
    collection,
    error_line,
    pieces,
    single,
)
from wherry.apiserver.verbs import ApiRequest, Verbs, Written
from wherry.client.api import PatchType, WatchEvent
from wherry.http.message import JSON, NO_CACHE, Query, Reply, Request, Response, Stream
from wherry.kinds.scale import SCALE_VIEW

_CLIENT_GO = ") kubernetes/"
"""Marks client-go's User-Agent. Go programs expect a list's items without apiVersion and kind."""
_NO_CACHE_ONLY = (NO_CACHE,)
_decode_meta = Decoder(Meta)


class Objects:
    """Performs authorized REST requests on resources; every method may raise `StatusError`."""

    def __init__(
        self, verbs: Verbs, clock: Clock, metrics: Metrics, watch_s: Callable[[], float | None]
    ) -> None:
        self._watch_s = watch_s
        self._verbs = verbs
        self._clock = clock
        self._metrics = metrics
        self._live = LiveLines()

    async def perform(self, request: ApiRequest, http: Request, query: Query) -> Reply:
        """Perform a request by its verb; warnings are added to `request`, also on an error."""
        match request.verb:
            case "get":
                return await self._get(request, http, query)
            case "list":
                return await self._list(request, http, query)
            case "watch":
                return self._watch(request, http, query)
            case _:
                try:
                    return await self._change(request, http, query)
                except InvalidError:
                    request.warnings = [w for w in request.warnings if w not in request.if_valid]
                    raise

    async def _change(self, request: ApiRequest, http: Request, query: Query) -> Reply:
        headers = http.headers
        patch = patch_type(headers.get("content-type", "")) if request.verb == "patch" else None
        add_write_options(request, query, headers.get("user-agent", ""), patch=patch)
        match request.verb:
            case "create" | "update" | "patch":
                return await self._write(request, http, query)
            case "delete":
                return await self._delete(request, http, query)
            case "deletecollection":
                return await self._delete_collection(request, http, query)
            case _:
                raise MethodNotAllowedError(f"verb {request.verb} is not served")

    async def _get(self, request: ApiRequest, http: Request, query: Query) -> Reply:
        form = negotiate(http.headers.get("accept", ""))
        revision = query.text("resourceVersion")
        raw = await self._verbs.get(request, revision)
        return await self._one(request, raw, form, query)

    async def _list(self, request: ApiRequest, http: Request, query: Query) -> Reply:
        form = negotiate(http.headers.get("accept", ""))
        if not form.kind and _CLIENT_GO in http.headers.get("user-agent", ""):
            form = form._replace(bare=True)
        resource = request.resource
        page = await self._verbs.list(request, list_options(query))
        include = include_object(query, form)
        body = await collection(resource, page, form, include=include, now=self._clock.now())
        return Response(200, body, YAML_TYPE if form.yaml else JSON, _NO_CACHE_ONLY)

    def _watch(self, request: ApiRequest, http: Request, query: Query) -> Reply:
        form = negotiate(http.headers.get("accept", ""))
        form = form._replace(yaml=False)  # events have no form in YAML
        resource = request.resource
        options = watch_options(query)
        if options.timeout_s is None:
            options = replace(options, timeout_s=self._watch_s())
        if request.name:  # the deprecated /watch/.../NAME
            name = re.sub(r"[\\,=]", r"\\\g<0>", request.name)
            options = replace(options, fields=f"metadata.name={name}")
        check_selectors(resource, options.labels, options.fields)
        renderer = WatchRenderer(resource, form, include=include_object(query, form))

        def push(batch: Sequence[WatchEvent]) -> bool:
            lines = self._live.lines(batch)
            return len(lines) <= PIECE_BYTES and stream.push(lines)

        events = self._verbs.watch(request, options, None if form.kind or form.protobuf else push)
        stream = Stream(self._lines(request, events, renderer), headers=[NO_CACHE])
        return stream

    async def _lines(
        self,
        request: ApiRequest,
        events: AsyncIterator[Sequence[WatchEvent]],
        renderer: WatchRenderer,
    ) -> AsyncGenerator[bytes, None]:
        self._metrics.opened("rest", request.attributes)
        try:
            async for batch in events:
                for index, piece in enumerate(pieces(batch)):
                    if index:
                        await asyncio.sleep(0)  # the first batch is a whole list
                    yield renderer.lines(piece, now=self._clock.now())
        except StatusError as error:
            yield error_line(error.to_status())
        finally:
            self._metrics.closed("rest", request.attributes)
            close = getattr(events, "aclose", None)
            if close is not None:
                await close()

    async def _write(self, request: ApiRequest, http: Request, query: Query) -> Reply:
        form = negotiate(http.headers.get("accept", ""))
        if request.verb == "patch":
            written = await self._patch(request, http)
        else:
            written = await self._put(request, http)
        code = 201 if request.verb == "create" or written.created else 200
        return await self._one(request, written.object, form, query, code)

    async def _put(self, request: ApiRequest, http: Request) -> Written:
        resource = request.resource
        part = request.served
        body_kind = part.body if part is not None else None
        decode = partial(
            decode_object,
            http.body,
            http.headers.get("content-type", ""),
            body_kind or resource.kind,
            field_validation=request.field_validation,
        )
        obj, warnings = await computed(decode, long=is_large(http.body))
        request.warnings.extend(warnings if request.field_validation != "Ignore" else ())
        if request.verb == "update":
            return await self._verbs.update(request, obj)
        return await self._verbs.create(request, obj)

    async def _patch(self, request: ApiRequest, http: Request) -> Written:
        kind = patch_type(http.headers.get("content-type", ""))
        decode = partial(decode_patch, http.body, kind)
        patch, found = await computed(decode, long=is_large(http.body))
        if kind is PatchType.APPLY and found and request.field_validation == "Strict":
            why = "; ".join(strictly(found))
            raise BadRequestError(
                f"error strict decoding YAML: error converting YAML to JSON: {why}"
            )
        if kind is PatchType.JSON:
            found = [f"json patch {each}" for each in [*found, *unknown_members(patch)]]
            found.sort(key=operation_of)
        request.warnings.extend(found if request.field_validation != "Ignore" else ())
        return await self._verbs.patch(request, patch, kind)

    async def _delete(self, request: ApiRequest, http: Request, query: Query) -> Reply:
        form = negotiate(http.headers.get("accept", ""))
        options, request.dry_run = delete_options(query, _options_body(http))
        resource = request.resource
        written = await self._verbs.delete(request, options)
        if not written.deleted or resource.returns_deleted:
            code = 202 if options.cascading and not written.deleted else 200
            return await self._one(request, written.object, form, query, code)
        meta = _decode_meta(written.object).metadata
        details = {
            "name": meta.name or request.name,
            "group": resource.kind.group,
            "kind": resource.kind.plural,
            "uid": meta.uid,
        }
        status = {
            "kind": "Status",
            "apiVersion": "v1",
            "metadata": {},
            "status": "Success",
            "details": {key: value for key, value in details.items() if value},
        }
        shown = YAML if form.yaml else OBJECT
        return await _answer(200, orjson.dumps(status), shown)

    async def _delete_collection(self, request: ApiRequest, http: Request, query: Query) -> Reply:
        form = negotiate(http.headers.get("accept", ""))
        options, request.dry_run = delete_options(query, _options_body(http))
        resource = request.resource
        page = await self._verbs.delete_collection(request, list_options(query), options)
        include = include_object(query, form)
        body = await collection(resource, page, form, include=include, now=self._clock.now())
        return Response(200, body, YAML_TYPE if form.yaml else JSON, _NO_CACHE_ONLY)

    async def _one(
        self, request: ApiRequest, raw: bytes, form: Form, query: Query, code: int = 200
    ) -> Response:
        if not form.kind:
            return await _answer(code, raw, form)
        resource = request.resource
        if request.subresource == "scale":
            resource = SCALE_VIEW
        elif form.kind == TABLE and request.served is not None and request.served.body is not None:
            form = OBJECT  # a TokenRequest: nobody has columns for it
        include = include_object(query, form)
        body = single(resource, raw, form, include=include, now=self._clock.now())
        return await _answer(code, body, form)


def _options_body(http: Request) -> dict[str, Any]:
    """Return the DeleteOptions sent with a DELETE; no body at all is common."""
    if not http.body:
        return {}
    value = decode_options(http.body, http.headers.get("content-type", ""))
    if (value.get("kind") or "DeleteOptions") != "DeleteOptions":
        raise BadRequestError("the body of a DELETE must be DeleteOptions")
    return value


async def _answer(code: int, body: bytes, form: Form) -> Response:
    if form.yaml:
        return Response(code, await as_yaml(body), YAML_TYPE, _NO_CACHE_ONLY)
    return Response(code, body, JSON, _NO_CACHE_ONLY)
