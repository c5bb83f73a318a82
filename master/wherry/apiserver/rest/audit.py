"""Fills the audit log's `AuditRecord` from an HTTP request and its reply."""

from functools import partial
from ipaddress import ip_address

from wherry.apiserver.audit.event import AuditRecord
from wherry.apiserver.filters import RequestFilters
from wherry.apiserver.rest.request_info import PROXY
from wherry.http.message import JSON, Reply, Request, Response

_MAX_PROXIES = 10


def fill_audit_record(record: AuditRecord, request: Request) -> None:
    """Copy an HTTP request's audit ID, URI, user agent, source IPs and body to its audit record.

    Only the last source IP is certain: the others come from the client's X-Forwarded-For.
    """
    headers = request.headers
    record.audit_id = request.audit_id
    record.uri = request.target
    record.user_agent = headers.get("user-agent", "")
    record.source_ips = (request.peer.address,)
    if "x-forwarded-for" in headers:
        forwarded = headers["x-forwarded-for"].replace(",", " ").split()[-_MAX_PROXIES:]
        record.source_ips = (*filter(_is_ip_address, forwarded), *record.source_ips)
    record.body = request.body
    record.content_type = headers.get("content-type", "")


def log_reply(filters: RequestFilters, record: AuditRecord, reply: Reply | None) -> None:
    """Write the audit event ResponseComplete; for a stream, ResponseStarted now and that later."""
    if record.asked.subresource == PROXY:
        record.body = b""  # what is proxied is no object of the API
    elif isinstance(reply, Response) and reply.content_type == JSON:
        record.answer = reply.body
    if reply is None or isinstance(reply, Response):
        filters.log(record, "ResponseComplete")
    else:
        filters.log(record, "ResponseStarted")
        reply.ended = partial(filters.log, record, "ResponseComplete")


def _is_ip_address(text: str) -> bool:
    try:
        ip_address(text)
    except ValueError:
        return False
    return "%" not in text  # the zone of an IPv6 address is free text
