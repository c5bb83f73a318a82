"""Translates a VirtualService. Rules keep their order; one that is invalid answers 500. Pure."""

import re
from typing import Final

from wherry.addons.mesh.objects import Objects, service_key
from wherry.addons.mesh.routes import parts
from wherry.addons.mesh.routes.parts import Target, Translation
from wherry.addons.mesh.views import (
    VIRTUAL_SERVICE,
    Config,
    Destination,
    Fault,
    Headers,
    HttpMatch,
    HttpRule,
    Percent,
    Retries,
    StringMatch,
)
from wherry.api import Json
from wherry.xds.resource import typed

AUTHORITY: Final = ("host", ":authority")
_VARIABLE: Final = (
    "(REQ|RESP)[(]:?[-_A-Za-z0-9]+([?]:?[-_A-Za-z0-9]+)?[)]"
    "|START_TIME|HOSTNAME|PROTOCOL|RESPONSE_CODE|RESPONSE_FLAGS|UPSTREAM_HOST"
    "|(DOWNSTREAM|UPSTREAM)_(LOCAL|REMOTE)_(ADDRESS|ADDRESS_WITHOUT_PORT|PORT)"
)
FORMAT: Final = f"([^%]|%%|%({_VARIABLE})%)*"
"""A header's value with those of Envoy's variables that are served.

Envoy refuses a whole route table for a variable that it does not know. Others that it knows would
send the environment or the files of the caller's sidecar to whoever wrote the route.
"""


def translate(objects: Objects, config: Config, port: int) -> Translation:
    """Translate a VirtualService to the Envoy routes for requests to `port` of its hosts."""
    found = Translation()
    for index, rule in enumerate(config.spec.http):
        matches = []
        for given in rule.match or [HttpMatch()]:
            try:
                matches += [_match(given)] if given.port in (None, port) else []
            except ValueError as error:
                found.invalid[index] = str(error)
        if not matches:
            continue
        try:
            clusters = [
                found.cluster(objects, _target(objects, config, to, port), to.host)
                for to in (each.destination for each in rule.route)
            ]
            what = _handling(rule, clusters)
        except ValueError as error:
            found.invalid[index] = str(error)
            what = {"direct_response": {"status": 500}}
        name = parts.route_name(VIRTUAL_SERVICE, config.metadata, index)
        found.routes += [{"name": name, "match": each, **what} for each in matches]
    return found


def _target(objects: Objects, config: Config, to: Destination, port: int) -> Target:
    """Resolve a destination; its port defaults to the Service's only one, else the request's."""
    key = service_key(to.host, config.metadata.namespace)
    service = objects.service(key)
    ports = parts.tcp_ports(service) if service else []
    number = to.port.number if to.port else ports[0] if len(ports) == 1 else port
    return Target(key, number, to.subset or "")


def _match(given: HttpMatch) -> Json:
    ((how, value),) = (_text(given.uri) or {"prefix": "/"}).items()
    own = {":method": given.method, ":authority": given.authority}
    headers = [_field(name, each) for name, each in own.items() if each]
    headers += [_field(parts.token(name).lower(), each) for name, each in given.headers.items()]
    for name, each in given.without_headers.items():
        without = {"invert_match": True, "treat_missing_header_as_empty": bool(_text(each))}
        headers.append(_field(parts.token(name).lower(), each) | without)
    return {
        "path" if how == "exact" else how: value,
        "case_sensitive": not given.ignore_uri_case,
        "headers": headers,
        "query_parameters": [_field(parts.token(n), e) for n, e in given.query_params.items()],
    }


def _field(name: str, given: StringMatch) -> Json:
    text = _text(given)
    return {"name": name} | ({"string_match": text} if text else {"present_match": True})


def _text(given: StringMatch) -> Json:
    if [given.exact, given.prefix, given.regex].count(None) < 2:
        raise ValueError("a match has more than one of exact, prefix and regex")
    if given.regex is not None:
        return {"safe_regex": parts.regex(given.regex)}
    if given.exact is not None:
        return {"exact": given.exact}
    return {"prefix": given.prefix} if given.prefix else {}


def _handling(rule: HttpRule, clusters: list[str]) -> Json:
    rewrite = _authority(rule.headers)
    if rule.rewrite:
        new = {"prefix_rewrite": rule.rewrite.uri, "host_rewrite_literal": rule.rewrite.authority}
        rewrite |= {key: parts.line(value) for key, value in new.items() if value}
    # As in Istio, the rule's host comes before that of its only destination.
    own_host = len(clusters) > 1 or "host_rewrite_literal" not in rewrite
    shares = [
        {"name": cluster, "weight": each.weight or 1, **_headers(each.headers)}
        | (_authority(each.headers) if own_host else {})
        for cluster, each in zip(clusters, rule.route, strict=True)
        if each.weight or len(clusters) == 1
    ]
    if not shares:
        raise ValueError("all destinations have the weight 0")
    action = parts.action(shares) | rewrite
    if rule.timeout:
        action["timeout"] = parts.seconds(rule.timeout)
    if rule.retries:
        action["retry_policy"] = _retries(rule.retries)
    faults = {"typed_per_filter_config": {"fault": _fault(rule.fault)}} if rule.fault else {}
    return {"route": action, **faults, **_headers(rule.headers)}


def _headers(given: Headers) -> Json:
    found: Json = {}
    for side, of in (("request", given.request), ("response", given.response)):
        apart = AUTHORITY if side == "request" else ()
        set_, add = (
            [(name, _format(value)) for name, value in each.items() if name.lower() not in apart]
            for each in (of.set, of.add)
        )
        found |= parts.header_changes(side, set_, add, of.remove)
    return found


def _format(value: str) -> str:
    """Return a header value as Envoy's format string; an invalid stored one is sent literally."""
    return value if re.fullmatch(FORMAT, value) else parts.literal(value)


def _authority(given: Headers) -> Json:
    """Turn a change of the Host header into the host rewrite that Envoy needs; `set` wins."""
    changes = (*given.request.set.items(), *given.request.add.items())
    host = next((value for name, value in changes if name.lower() in AUTHORITY), "")
    return {"host_rewrite_literal": parts.line(host)} if host else {}


def _retries(given: Retries) -> Json | None:
    if not given.attempts:
        return None
    words = (given.retry_on or "unavailable,cancelled").replace(" ", "").split(",")
    on = ",".join([parts.SAFE_RETRIES, *(each for each in words if not each.isdecimal())])
    policy = parts.retry_policy(
        given.attempts, on, (int(each) for each in words if each.isdecimal())
    )
    if given.per_try_timeout:
        policy["per_try_timeout"] = parts.seconds(given.per_try_timeout)
    return policy


def _fault(given: Fault) -> Json:
    fault = typed("filters.http.fault.v3.HTTPFault")
    if given.delay:
        delay = parts.seconds(given.delay.fixed_delay)
        if not float(delay[:-1]):
            raise ValueError("fixedDelay is 0")
        fault["delay"] = {"fixed_delay": delay, "percentage": _share(given.delay.percentage)}
    if given.abort:
        share = _share(given.abort.percentage)
        fault["abort"] = {"http_status": given.abort.http_status, "percentage": share}
    return fault


def _share(percent: Percent) -> Json:
    return {"numerator": round(percent.value * 10_000), "denominator": "MILLION"}
