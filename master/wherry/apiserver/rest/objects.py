"""The verbs over REST: options and bodies in, objects and streams out."""

import asyncio
import re
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Sequence
from dataclasses import replace
from functools import partial
from typing import Any

import msgspec
import orjson

from wherry.api.clock import Clock
from wherry.api.errors import BadRequestError, InvalidError, MethodNotAllowedError, StatusError
from wherry.api.objects import Decoder, Meta
from wherry.apiserver.access.gate import Gate, authorize
from wherry.apiserver.bodies.decode import decode_object, decode_options, decode_patch, strictly
from wherry.apiserver.bodies.patch import operation_of, unknown_members
from wherry.apiserver.long_work import computed, is_large
from wherry.apiserver.metrics import Metrics
from wherry.apiserver.rest.accept import OBJECT, TABLE, YAML, Form, negotiate, patch_type
from wherry.apiserver.rest.query import (
    check_selectors,
    context,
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
from wherry.apiserver.verbs import Action, Context, Verbs, Written
from wherry.client.api import PatchType, WatchEvent
from wherry.http.message import JSON, NO_CACHE, Query, Reply, Request, Response, Stream
from wherry.kinds.scale import SCALE_VIEW

_NO_CACHE_ONLY = (NO_CACHE,)
_decode_meta = Decoder(Meta)


class Objects:
    """Performs one authorized action; every method raises `StatusError`."""

    def __init__(
        self,
        verbs: Verbs,
        gate: Gate,
        clock: Clock,
        metrics: Metrics,
        watch_s: Callable[[], float | None],
    ) -> None:
        self._watch_s = watch_s
        self._verbs = verbs
        self._gate = gate
        self._clock = clock
        self._metrics = metrics
        self._live = LiveLines()

    async def perform(self, action: Action, request: Request, query: Query, ctx: Context) -> Reply:
        """Dispatch by verb; `ctx` gets the warnings, also those of a refusal."""
        match action.verb:
            case "get":
                return await self._get(action, request, query, ctx)
            case "list":
                return await self._list(action, request, query, ctx)
            case "watch":
                return self._watch(action, request, query, ctx)
            case _:
                own = _write_context(action, request, query, ctx)
                try:
                    return await self._change(action, request, query, own)
                except InvalidError:
                    own.warnings = [each for each in own.warnings if each not in own.if_valid]
                    raise
                finally:
                    ctx.warnings += own.warnings

    async def _change(self, action: Action, request: Request, query: Query, ctx: Context) -> Reply:
        match action.verb:
            case "create" | "update" | "patch":
                return await self._write(action, request, query, ctx)
            case "delete":
                return await self._delete(action, request, query, ctx)
            case "deletecollection":
                return await self._delete_collection(action, request, query, ctx)
            case _:
                raise MethodNotAllowedError(f"verb {action.verb} is not served")

    async def _get(self, action: Action, request: Request, query: Query, ctx: Context) -> Reply:
        form = negotiate(request.headers.get("accept", ""))
        revision = query.text("resourceVersion")
        raw = await self._verbs.get(
            ctx,
            action,
            revision,
        )
        return await self._one(action, raw, form, query)

    async def _list(self, action: Action, request: Request, query: Query, ctx: Context) -> Reply:
        form = negotiate(request.headers.get("accept", ""))
        resource = action.resource
        page = await self._verbs.list(ctx, action, list_options(query))
        include = include_object(query, form)
        body = await collection(resource, page, form, include=include, now=self._clock.now())
        return Response(200, body, YAML_TYPE if form.yaml else JSON, _NO_CACHE_ONLY)

    def _watch(self, action: Action, request: Request, query: Query, ctx: Context) -> Reply:
        form = negotiate(request.headers.get("accept", ""))
        form = form._replace(yaml=False)  # events have no form in YAML
        resource = action.resource
        options = watch_options(query)
        if options.timeout_s is None:
            options = replace(options, timeout_s=self._watch_s())
        if action.name:  # the deprecated /watch/.../NAME
            name = re.sub(r"[\\,=]", r"\\\g<0>", action.name)
            options = replace(options, fields=f"metadata.name={name}")
        check_selectors(resource, options.labels, options.fields)
        renderer = WatchRenderer(resource, form, include=include_object(query, form))

        def push(batch: Sequence[WatchEvent]) -> bool:
            lines = self._live.lines(batch)
            return len(lines) <= PIECE_BYTES and stream.push(lines)

        events = self._verbs.watch(
            ctx,
            action,
            options,
            None if form.kind else push,
        )
        stream = Stream(self._lines(action, events, renderer), headers=[NO_CACHE])
        return stream

    async def _lines(
        self,
        action: Action,
        events: AsyncIterator[Sequence[WatchEvent]],
        renderer: WatchRenderer,
    ) -> AsyncGenerator[bytes, None]:
        self._metrics.opened("rest", action.attributes)
        try:
            async for batch in events:
                for index, piece in enumerate(pieces(batch)):
                    if index:
                        await asyncio.sleep(0)  # the first batch is a whole list
                    yield renderer.lines(piece, now=self._clock.now())
        except StatusError as error:
            yield error_line(error.to_status())
        finally:
            self._metrics.closed("rest", action.attributes)
            close = getattr(events, "aclose", None)
            if close is not None:
                await close()

    async def _write(self, action: Action, request: Request, query: Query, ctx: Context) -> Reply:
        form = negotiate(request.headers.get("accept", ""))
        if action.verb != "create":
            create = msgspec.structs.replace(action, verb="create").attributes
            ctx.may_create = partial(authorize, self._gate, ctx.user, create)
        if action.verb == "patch":
            written = await self._patch(ctx, action, request)
        else:
            written = await self._put(ctx, action, request)
        code = 201 if action.verb == "create" or written.created else 200
        return await self._one(action, written.object, form, query, code)

    async def _put(self, ctx: Context, action: Action, request: Request) -> Written:
        resource = action.resource
        part = action.served
        body_kind = part.body if part is not None else None
        decode = partial(
            decode_object,
            request.body,
            request.headers.get("content-type", ""),
            body_kind or resource.kind,
            field_validation=ctx.field_validation,
        )
        obj, warnings = await computed(decode, long=is_large(request.body))
        ctx.warnings.extend(warnings if ctx.field_validation != "Ignore" else ())
        if action.verb == "update":
            return await self._verbs.update(
                ctx,
                action,
                obj,
            )
        return await self._verbs.create(ctx, action, obj)

    async def _patch(self, ctx: Context, action: Action, request: Request) -> Written:
        kind = patch_type(request.headers.get("content-type", ""))
        decode = partial(decode_patch, request.body, kind)
        patch, found = await computed(decode, long=is_large(request.body))
        if kind is PatchType.APPLY and found and ctx.field_validation == "Strict":
            why = "; ".join(strictly(found))
            raise BadRequestError(
                f"error strict decoding YAML: error converting YAML to JSON: {why}"
            )
        if kind is PatchType.JSON:
            found = [f"json patch {each}" for each in [*found, *unknown_members(patch)]]
            found.sort(key=operation_of)
        ctx.warnings.extend(found if ctx.field_validation != "Ignore" else ())
        return await self._verbs.patch(
            ctx,
            action,
            patch,
            kind,
        )

    async def _delete(self, action: Action, request: Request, query: Query, ctx: Context) -> Reply:
        form = negotiate(request.headers.get("accept", ""))
        options, ctx.dry_run = delete_options(query, _options_body(request))
        resource = action.resource
        written = await self._verbs.delete(ctx, action, options)
        if not written.deleted or resource.returns_deleted:
            return await self._one(action, written.object, form, query)
        meta = _decode_meta(written.object).metadata
        details = {
            "name": meta.name or action.name,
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

    async def _delete_collection(
        self, action: Action, request: Request, query: Query, ctx: Context
    ) -> Reply:
        form = negotiate(request.headers.get("accept", ""))
        options, ctx.dry_run = delete_options(query, _options_body(request))
        resource = action.resource
        page = await self._verbs.delete_collection(
            ctx,
            action,
            list_options(query),
            options,
        )
        include = include_object(query, form)
        body = await collection(resource, page, form, include=include, now=self._clock.now())
        return Response(200, body, YAML_TYPE if form.yaml else JSON, _NO_CACHE_ONLY)

    async def _one(
        self,
        action: Action,
        raw: bytes,
        form: Form,
        query: Query,
        code: int = 200,
    ) -> Response:
        if form is OBJECT:
            return await _answer(code, raw, form)
        resource = action.resource
        if action.subresource == "scale":
            resource = SCALE_VIEW
        elif form.kind == TABLE and action.served is not None and action.served.body is not None:
            form = OBJECT  # a TokenRequest: nobody has columns for it
        include = include_object(query, form)
        body = single(resource, raw, form, include=include, now=self._clock.now())
        return await _answer(code, body, form)


def _write_context(action: Action, request: Request, query: Query, ctx: Context) -> Context:
    """Return a context with the options of a write, and only its body's own warnings."""
    headers = request.headers
    kind = f"{action.verb.removesuffix('collection').capitalize()}Options"
    patch = patch_type(headers.get("content-type", "")) if action.verb == "patch" else None
    own = context(query, ctx.user, headers.get("user-agent", ""), kind, patch=patch)
    own.annotations = ctx.annotations
    return own


def _options_body(request: Request) -> dict[str, Any]:
    """Return the DeleteOptions sent with a DELETE; no body at all is common."""
    if not request.body:
        return {}
    value = decode_options(request.body, request.headers.get("content-type", ""))
    if (value.get("kind") or "DeleteOptions") != "DeleteOptions":
        raise BadRequestError("the body of a DELETE must be DeleteOptions")
    return value


async def _answer(code: int, body: bytes, form: Form) -> Response:
    if form.yaml:
        return Response(code, await as_yaml(body), YAML_TYPE, _NO_CACHE_ONLY)
    return Response(code, body, JSON, _NO_CACHE_ONLY)
