"""The rules for values in routes and policies, as CEL. `crds.py` enforces them. Pure.

A rule is here for one of two reasons: Istio's validation refuses the value (its
`pkg/config/validation`, `pkg/config/security`, and the rules in its definitions), or Pilot could
not translate it. Pilot checks again, because an object may be older than a rule.
"""

import json
from collections.abc import Mapping
from http import HTTPStatus
from typing import Final, NamedTuple

from wherry.addons.mesh.routes.route_parts import FIELD_NAME
from wherry.addons.mesh.routes.virtual_service import AUTHORITY, FORMAT
from wherry.addons.mesh.views import (
    AUTHORIZATION_POLICY,
    CONDITION_KEY,
    DESTINATION_RULE,
    PEER_AUTHENTICATION,
    VIRTUAL_SERVICE,
)
from wherry.api.kinds import Kind

KEYS: Final = "{}"
"""The suffix of a path that means a map's keys rather than its values."""


class ValidationRule(NamedTuple):
    """A CEL validation of the values at some paths of a route or policy.

    Attributes:
        name: The name of its variable in the admission policy.
        paths: A regular expression for the end of the paths that it is for; see
            `_collect_cel` in `crds.py`.
        holds: CEL about `self`, the value there.
        message: Follows the path, and the value if that is a string.
    """

    name: str
    paths: str
    holds: str
    message: str


def cel_string_literal(text: str) -> str:
    """Return `text` as a CEL string literal."""
    return json.dumps(text)


def _full_match_cel(pattern: str, value: str = "self") -> str:
    """Return CEL that tests whether the CEL expression `value` fully matches `pattern`.

    Avoid counts such as {1,256} in the pattern: they cost milliseconds for each call.
    """
    return f"{value}.matches({cel_string_literal(f'^({pattern})$')})"


def _has_any_field_cel(*fields: str, of: str = "self") -> str:
    return f"({' || '.join(f'has({of}.{each})' for each in fields)})"


def _regex_compiles_cel(regex: str) -> str:
    """Return CEL that fails with the error of `matches` if a regular expression is invalid."""
    return f"''.matches({regex}) in [true, false]"


_LABELS: Final = r"\.(matchLabels|labels)"
_LABEL_RULES: Final = (
    ValidationRule(
        "labelKeys",
        _LABELS + r"\{\}",
        "!format.qualifiedName().validate(self).hasValue()",
        "is not the key of a label; labels take no wildcard",
    ),
    ValidationRule(
        "labelValues",
        _LABELS + r"\.\*",
        "!format.labelValue().validate(self).hasValue()",
        "is not the value of a label; labels take no wildcard",
    ),
    ValidationRule("labelCount", _LABELS, "size(self) <= 4096", "has more than 4096 labels"),
)
_PORT: Final = f"{_full_match_cel('[0-9]{1,5}')} && int(self) > 0 && int(self) < 65536"
_NOT_A_PORT: Final = "is not a port from 1 to 65535"

_PEER_AUTHENTICATION: Final = (
    *_LABEL_RULES,
    ValidationRule(
        "portsNeedSelector",
        "^spec",
        "!has(self.portLevelMtls) || size(self.?selector.?matchLabels.orValue({})) > 0",
        "has portLevelMtls, which needs a selector",
    ),
    ValidationRule("somePort", "portLevelMtls", "size(self) > 0", "needs at least one port"),
    ValidationRule("ports", r"portLevelMtls\{\}", f"{_PORT} && !self.startsWith('0')", _NOT_A_PORT),
)


def _field_and_when_rules(
    rule: ValidationRule, *keys: str
) -> tuple[ValidationRule, ValidationRule]:
    """Return an AuthorizationPolicy field's `rule`, and its twin for `when` with these `keys`."""
    values = "(self.?values.orValue([]) + self.?notValues.orValue([]))"
    holds = f"!(self.key in {list(keys)}) || {values}.all(x, {rule.holds.replace('self', 'x')})"
    message = f"has a value for {' or '.join(keys)} that {rule.message}"
    return rule, ValidationRule(f"{rule.name}InConditions", r"when\[\]", holds, message)


_AUTHORIZATION_POLICY: Final = (
    *_LABEL_RULES,
    ValidationRule(
        "denyNeedsRules",
        "^spec",
        "self.?action.orValue('') != 'DENY' || size(self.?rules.orValue([])) > 0",
        "has the action DENY and no rules, so it would deny nothing; rules: [{}] denies everything",
    ),
    ValidationRule("lengths", r"\.(rules|from)", "size(self) <= 512", "has more than 512 items"),
    *_field_and_when_rules(
        ValidationRule(
            "addresses",
            r"[iI]pBlocks\[\]",
            "(self.contains('/') ? isCIDR(self) : isIP(self))",
            "is neither an IP address nor a CIDR",
        ),
        "source.ip",
        "destination.ip",
    ),
    *_field_and_when_rules(
        ValidationRule("ports", r"[pP]orts\[\]", _PORT, _NOT_A_PORT), "destination.port"
    ),
    *_field_and_when_rules(
        ValidationRule(
            "principals",
            r"[pP]rincipals\[\]",
            "!self.startsWith('spiffe://')",
            "must be written without spiffe://",
        ),
        "source.principal",
    ),
    *_field_and_when_rules(
        ValidationRule(
            "namespaces",
            r"[nN]amespaces\[\]",
            f"{_full_match_cel('[-a-z0-9*]+')} && size(self) <= 64",
            "is not the name of a namespace",
        ),
        "source.namespace",
    ),
    ValidationRule(
        "accounts",
        r"[sS]erviceAccounts\[\]",
        f"{_full_match_cel('([^*/]+/)?[^*/]+')} && size(self) <= 320",
        "is not NAME or NAMESPACE/NAME, without a wildcard and of at most 320 characters",
    ),
    ValidationRule(
        "accountCount", "[sS]erviceAccounts", "size(self) <= 16", "has more than 16 items"
    ),
    ValidationRule(
        "accountsAlone",
        r"\.source",
        f"!({_has_any_field_cel('serviceAccounts', 'notServiceAccounts')}"
        f" && {_has_any_field_cel('principals', 'notPrincipals', 'namespaces', 'notNamespaces')})",
        "cannot have serviceAccounts beside principals or namespaces; write NAMESPACE/NAME",
    ),
    ValidationRule(
        "conditions",
        r"when\[\]",
        _has_any_field_cel("values", "notValues"),
        "needs values or notValues",
    ),
)

_HTTP_FIELDS: Final = ("hosts", "notHosts", "methods", "notMethods", "paths", "notPaths")
_ON_HEADER: Final = "rule.?when.orValue([]).exists(w, w.key.startsWith('request.'))"
ISTIO_CONDITION_KEY: Final = (
    r"^(request[.](auth[.]|headers\[).+|remote[.]ip|connection[.]sni|experimental[.].+"
    r"|source[.](serviceAccount|trustDomain))$"
)
DENIES_ALL: Final = ", so the policy denies all requests to its pods"
WARNINGS: Final = (
    ValidationRule(
        "customAction", r"^spec\.action", "self != 'CUSTOM'", f"CUSTOM is not served{DENIES_ALL}"
    ),
    ValidationRule(
        "conditionKeys",
        r"when\[\]\.key",
        f"self.matches({cel_string_literal(CONDITION_KEY)})",
        f"is not served{DENIES_ALL}",
    ),
    ValidationRule(
        "pathTemplates",
        r"operation\.(paths|notPaths)\[\]",
        _full_match_cel("[^{}]*"),
        f"is a template, which is not served{DENIES_ALL}",
    ),
    ValidationRule(
        "denyWithoutPorts",
        "^spec",
        "self.?action.orValue('') != 'DENY' || self.?rules.orValue([]).all(rule,"
        " rule.?when.orValue([]).exists(w, w.key == 'destination.port')"
        " || (has(rule.to) ? rule.to.all(to, "
        f"{_has_any_field_cel('ports', 'notPorts', of='to.operation')}"
        f" || !({_has_any_field_cel(*_HTTP_FIELDS, of='to.operation')} || {_ON_HEADER})) : "
        f"!{_ON_HEADER}))",
        "has a DENY rule with a host, method, path or header but no ports, which also closes "
        "connections to all ports that are not declared as HTTP; give it ports",
    ),
    ValidationRule(
        "innerWildcards",
        r"operation\.(paths|notPaths|hosts|notHosts)\[\]",
        _full_match_cel("[*]?[^*]*|[^*]*[*]"),
        "has a * that matches only itself: a wildcard may appear once, at the start or at the end",
    ),
)
"""The rules for AuthorizationPolicies whose violation is only a warning."""

_DNS_LABEL: Final = "[a-z0-9]([-a-z0-9]*[a-z0-9])?"
_HOST: Final = ValidationRule(
    "hosts",
    r"\.host|\.hosts\[\]",
    _full_match_cel(f"{_DNS_LABEL}([.]{_DNS_LABEL}[.]svc([.](cluster|clusterset)[.]local[.]?)?)?")
    + " && self.split('.').all(x, size(x) < 64)",
    "is not NAME, NAME.NAMESPACE.svc, or that with .cluster.local or .clusterset.local",
)
_DESTINATION_RULE: Final = (
    _HOST,
    *_LABEL_RULES,
    ValidationRule("policies", "trafficPolicy", "size(self) > 0", "needs loadBalancer or tls"),
    ValidationRule(
        "subsets",
        r"\.subsets",
        "size(self.map(x, x.name).distinct()) == size(self)",
        "has two subsets with the same name",
    ),
)

_LINE: Final = _full_match_cel(r"[^\x00-\x08\x0a-\x1f\x7f]*")
_NOT_A_LINE: Final = "has a control character"
_NAME: Final = f"({_full_match_cel(FIELD_NAME)} && size(self) <= 256)"
_NOT_A_NAME: Final = "is not the name of a header or parameter"
_CHANGEABLE: Final = f"{_NAME} && self.lowerAscii() != 'host'"
_NOT_CHANGEABLE: Final = "is not the name of a header that can be changed here"
_MATCHES: Final = r"\.method|\.authority|(\.headers|withoutHeaders|queryParams)\.\*"
_HOSTS_SET: Final = " + ".join(
    f"size(self.?headers.?request.?{how}.orValue({{}}).filter(x, x.lowerAscii() in "
    f"{list(AUTHORITY)}))"
    for how in ("set", "add")
)
_STATUSES: Final = "|".join(str(each.value) for each in HTTPStatus)
_VIRTUAL_SERVICE: Final = (
    _HOST,
    ValidationRule(
        "hostsOnce", r"\.hosts", "size(self.distinct()) == size(self)", "has a host twice"
    ),
    ValidationRule("http", "^spec", "has(self.http)", "needs http"),
    ValidationRule("routes", r"http\[\]", "has(self.route)", "needs a route"),
    ValidationRule(
        "weights",
        r"\.route",
        "size(self) == 1 || self.exists(x, x.?weight.orValue(0) > 0)",
        "has several destinations, and none with a weight",
    ),
    ValidationRule(
        "oneMatch",
        rf"match\[\](\.uri|{_MATCHES})",
        "size(self) <= 1",
        "has more than one of exact, prefix and regex",
    ),
    ValidationRule("prefixes", rf"({_MATCHES})\.prefix", "self != ''", "is an empty prefix"),
    ValidationRule(
        "regexes",
        r"\.regex",
        f"self != '' && size(bytes(self)) <= 1024 && {_regex_compiles_cel('self')}",
        "is not a regular expression of 1 to 1024 bytes",
    ),
    ValidationRule(
        "matchedNames",
        r"(\.headers|withoutHeaders|queryParams)\{\}",
        _NAME,
        _NOT_A_NAME,
    ),
    ValidationRule(
        "requestNames",
        r"request\.(set|add)\{\}",
        f"{_NAME} || self.lowerAscii() == ':authority'",
        _NOT_CHANGEABLE,
    ),
    ValidationRule(
        "otherNames", r"response\.(set|add)\{\}|remove\[\]", _CHANGEABLE, _NOT_CHANGEABLE
    ),
    ValidationRule("lines", r"\.(set|add)\.\*|rewrite\.(uri|authority)", _LINE, _NOT_A_LINE),
    ValidationRule(
        "variables",
        r"\.(set|add)\.\*",
        f"!self.contains('%') || {_full_match_cel(FORMAT)}",
        "has a % that is neither written as %% nor part of a variable that the mesh serves, "
        "such as %REQ(NAME)%",
    ),
    ValidationRule(
        "headerCount",
        r"headers\.(request|response)",
        "size(self.?set.orValue({})) + size(self.?add.orValue({})) <= 1000",
        "changes more than 1000 headers",
    ),
    ValidationRule(
        "oneAuthority",
        r"http\[\]",
        f"{_HOSTS_SET} + (self.?rewrite.?authority.hasValue() ? 1 : 0) <= 1",
        "sets the host more than once, in rewrite.authority and headers.request",
    ),
    ValidationRule(
        "durations",
        r"\.(timeout|perTryTimeout|fixedDelay)",
        "duration(self) >= duration('1ms') && duration(self) <= duration('8760h') && "
        + _full_match_cel("[0-9]+([.][0-9]{1,3})?s", "string(duration(self))"),
        "is not a whole number of milliseconds from 1ms to a year; leave it out for none",
    ),
    ValidationRule(
        "attempts",
        r"\.retries",
        f"self.?attempts.orValue(0) > 0 || !{_has_any_field_cel('perTryTimeout', 'retryOn')}",
        "has perTryTimeout or retryOn, which need attempts above 0",
    ),
    ValidationRule(
        "retryOn",
        r"\.retryOn",
        f"self.split(',').all(x, {_full_match_cel(f'5xx|[a-z][-a-z4]*|{_STATUSES}', 'x')})",
        "has a space, or a number that is no HTTP status",
    ),
    ValidationRule(
        "percentages",
        r"percentage\.value",
        "double(self) == 0.0 || double(self) >= 0.0001",
        "is neither 0 nor at least 0.0001",
    ),
)

RULES: Final[Mapping[Kind, tuple[ValidationRule, ...]]] = {
    VIRTUAL_SERVICE: _VIRTUAL_SERVICE,
    DESTINATION_RULE: _DESTINATION_RULE,
    PEER_AUTHENTICATION: _PEER_AUTHENTICATION,
    AUTHORIZATION_POLICY: _AUTHORIZATION_POLICY,
}

HAS_SERVICE_PARENT: Final = (
    "object.spec.?parentRefs.orValue([]).exists(p,"
    " p.?group.orValue('-') + '/' + p.?kind.orValue('')"
    " in ['/Service', 'core/Service', 'multicluster.x-k8s.io/ServiceImport'])"
)
_NOT_SERVED: Final = "is not served for a route whose parent is a Service"
_MODIFIERS: Final = ["RequestHeaderModifier", "ResponseHeaderModifier"]
_IS_REGEX: Final = "self.?type.orValue('') == 'RegularExpression'"
HTTP_ROUTE: Final = (
    ValidationRule(
        "filters",
        r"rules\[\]\.filters\[\]\.type",
        f"self in {[*_MODIFIERS, 'RequestRedirect', 'URLRewrite']}",
        _NOT_SERVED,
    ),
    ValidationRule(
        "backendFilters",
        r"backendRefs\[\]\.filters\[\]\.type",
        f"self in {_MODIFIERS}",
        _NOT_SERVED,
    ),
    ValidationRule("sessions", "sessionPersistence", "false", _NOT_SERVED),
    ValidationRule(
        "regexes",
        r"matches\[\]\.(path|headers\[\]|queryParams\[\])",
        f"!({_IS_REGEX}) || {_regex_compiles_cel('self.value')}",
        "is not a regular expression",
    ),
    ValidationRule(
        "paths",
        r"matches\[\]\.path",
        f"{_IS_REGEX} || {_full_match_cel('/[^?#]*', 'self.value')}",
        "is not a path: it has a ? or a #",
    ),
    ValidationRule("matchedNames", r"(headers|queryParams)\[\]\.name", _NAME, _NOT_A_NAME),
    ValidationRule("changedNames", r"(set|add)\[\]\.name|remove\[\]", _CHANGEABLE, _NOT_CHANGEABLE),
    ValidationRule("lines", r"((set|add)\[\]|path)\.value|path\.replace\w+", _LINE, _NOT_A_LINE),
    ValidationRule(
        "prefixes",
        r"rules\[\]",
        "self.?matches.orValue([]).all(m, m.?path.?type.orValue('PathPrefix') == 'PathPrefix')"
        " || self.?filters.orValue([]).all(f,"
        " f.?urlRewrite.?path.or(f.?requestRedirect.?path).orValue({'replaceFullPath': ''})"
        ".exists(x, x == 'replaceFullPath'))",
        "has replacePrefixMatch, which needs matches of the type PathPrefix",
    ),
    ValidationRule(
        "timeouts", r"timeouts\.\*", "duration(self) <= duration('8760h')", "is more than a year"
    ),
    ValidationRule(
        "retries",
        r"\.retry",
        "self.all(x, x in ['attempts', 'codes', 'backoff'])"
        " && type(self.?attempts.orValue(0)) == int"
        " && self.?attempts.orValue(0) >= 0 && self.?attempts.orValue(0) <= 100"
        " && type(self.?codes.orValue([])) == list"
        " && self.?codes.orValue([]).all(x, type(x) == int && x >= 400 && x <= 599)"
        " && type(self.?backoff.orValue('')) == string && "
        + _full_match_cel("([0-9]{1,5}(h|m|s|ms)){1,4}", "self.?backoff.orValue('0s')")
        + " && duration(self.?backoff.orValue('0s')) <= duration('8760h')",
        "takes attempts from 0 to 100, codes from 400 to 599, and a backoff such as 25ms",
    ),
)
"""The rules for HTTPRoutes that have a Service as their parent."""
