"""The endpoints `/healthz`, `/livez` and `/readyz`, in kube-apiserver's format.

    /readyz                     ok, or 500 and a line for each check
    /readyz?verbose             a line for each check, whatever they say
    /readyz?exclude=etcd        without one of them
    /readyz/etcd                one of them, for a user with the role `system:monitoring`

The checks have upstream's names: `etcd` is the store, `informer-sync` the caches. `/livez` and
`/healthz` leave both out: restarting an API server that waits for its store would not help. Anybody
may ask for all checks, so the reason of a failure is in the log and not in the answer. Source:
apiserver `server/healthz`.

While the store takes no writes, `/readyz` answers 200 with a line `warn:` in the place of "ok".
A failure would make load balancers drop every master, and with them the deletions that make room.
"""

import json
from collections.abc import Mapping
from typing import Final

from wherry.api.errors import NotFoundError
from wherry.http.message import NO_CACHE, TEXT, QueryParameters, Response

PING: Final = "ping"
_HEADERS: Final = [("X-Content-Type-Options", "nosniff"), NO_CACHE]


def health_response(
    name: str, checks: Mapping[str, str], query: QueryParameters, warning: str = ""
) -> Response:
    """Return the response of `/healthz`, `/livez` or `/readyz` over all its checks.

    Args:
        name: `healthz`, `livez` or `readyz`; only `readyz` has more checks than `PING`.
        checks: The failure of each check by name, "" if the check passes.
        query: Has the parameters `verbose` and `exclude`.
        warning: Why writes fail; it names no paths or sizes.
    """
    excluded = set(query.texts("exclude"))
    lines = list[str]()
    failed = False
    for check, why in checks.items():
        if name != "readyz" and check != PING:
            continue
        if check in excluded:
            lines.append(f"[+]{check} excluded: ok")
        elif why:
            failed = True
            lines.append(f"[-]{check} failed: reason withheld")
        else:
            lines.append(f"[+]{check} ok")
    if unknown := sorted(excluded - checks.keys()):
        quoted = ",".join(json.dumps(one) for one in unknown)
        lines.append(f"warn: some health checks cannot be excluded: no matches for {quoted}")
    warned = bool(warning) and name == "readyz"
    if warned:
        lines.append(f"warn: {warning}")
    if failed:
        return _text_response(500, "\n".join([*lines, f"{name} check failed", ""]))
    if not (warned or query.texts("verbose")):
        return _text_response(200, "ok")
    return _text_response(200, "\n".join([*lines, f"{name} check passed", ""]))


def render_sli_metrics(checks: Mapping[str, str]) -> bytes:
    """Return `/metrics/slis`: the present result of each check, for Prometheus."""
    name = "kubernetes_healthcheck"
    lines = [f"# HELP {name} 1 if a health check passes.", f"# TYPE {name} gauge"]
    for check, why in checks.items():
        pages = ("healthz", "livez", "readyz") if check == PING else ("readyz",)
        lines += [f'{name}{{name="{check}",type="{page}"}} {int(not why)}' for page in pages]
    return "\n".join([*lines, ""]).encode()


def single_check_response(check: str, checks: Mapping[str, str]) -> Response:
    """Return the response for a single health check, as at `/readyz/etcd`.

    Raises:
        NotFoundError: no check has that name.
    """
    if check not in checks:
        raise NotFoundError("the server could not find the requested resource")
    if checks[check]:
        return _text_response(500, "internal server error: reason withheld\n")
    return _text_response(200, "ok")


def _text_response(code: int, text: str) -> Response:
    return Response(code, text.encode(), TEXT, _HEADERS)
