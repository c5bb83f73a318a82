"""Defaults, validation and `kubectl get` columns of Ingress, IngressClass and NetworkPolicy."""

from collections.abc import Sequence
from typing import ClassVar

from wherry.api import Object, kinds
from wherry.api.errors import Cause
from wherry.kinds.columns import NONE, Obj, build_columns, selector_text
from wherry.kinds.resource import STATUS, Resource
from wherry.kinds.rules import fields, names
from wherry.kinds.rules.address import strict_cidr_errors, strict_ip_errors
from wherry.kinds.rules.defaulting import NOTHING, Defaults
from wherry.kinds.rules.formats import (
    check_domain_path,
    check_no_ip,
    check_port,
    parse_cidr,
)
from wherry.kinds.rules.selector import validate_label_selector
from wherry.kinds.rules.validation_table import (
    LABEL,
    REQUIRED,
    SEGMENT,
    SUBDOMAIN,
    RuleTable,
    max_length,
    name_rule_test,
    one_of,
)
from wherry.kinds.rules.warnings import (
    address_list_warnings,
    address_warnings,
)
from wherry.kinds.service import load_balancer_addresses
from wherry.kinds.strategy import Strategy

_CLASS_ANNOTATION = "kubernetes.io/ingress.class"
_OLD_CLASS = (
    f"annotation \"{_CLASS_ANNOTATION}\" is deprecated, please use 'spec.ingressClassName' instead"
)


def _check_host(path: str, host: str) -> list[Cause]:
    rule = names.wildcard_subdomain_errors if "*" in host else names.dns1123_subdomain_errors
    return names.check(path, host, rule)


def _require_backend_or_rules(path: str, spec: Object) -> list[Cause]:
    if spec.get("rules") or "defaultBackend" in spec:
        return []
    return [fields.invalid(path, None, "either `defaultBackend` or `rules` must be specified")]


def _check_http_path(at: str, each: Object) -> list[Cause]:
    kind = each.get("pathType")
    where = each.get("path", "")
    if kind is None:
        return [fields.required(f"{at}.pathType", "pathType must be specified")]
    exact = kind in ("Exact", "Prefix")
    wrong = list[str]()
    if exact or (kind == "ImplementationSpecific" and where):
        wrong += [] if where.startswith("/") else ["must be an absolute path"]
    if exact:
        bad = ("//", "/./", "/../", "%2f", "%2F")
        wrong += [f"must not contain '{part}'" for part in bad if part in where]
        wrong += [f"cannot end with '{end}'" for end in ("/..", "/.") if where.endswith(end)]
    return [
        *(fields.invalid(f"{at}.path", where, detail) for detail in wrong),
        *_PATH_TYPE(at, each),
        *_check_backend(f"{at}.backend", each.get("backend", {})),
    ]


_PATH_TYPE = RuleTable(("pathType", one_of("Exact", "ImplementationSpecific", "Prefix")))
_REFERENCE = RuleTable(
    ("apiGroup", SUBDOMAIN),
    ("kind", REQUIRED, SEGMENT),
    ("name", REQUIRED, SEGMENT),
)
_SERVICE = RuleTable(("name", REQUIRED, LABEL))


def _check_backend(path: str, backend: Object) -> list[Cause]:
    resource = backend.get("resource")
    service = backend.get("service")
    if resource is not None and service is not None:
        return [fields.invalid(path, "", "cannot set both resource and service backends")]
    if resource is not None:
        return _REFERENCE(f"{path}.resource", resource)
    if service is None:
        return [fields.invalid(path, "", "resource or service backend is required")]
    wrong = _SERVICE(f"{path}.service", service)
    port = service.get("port", {})
    at = f"{path}.service.port"
    if port.get("name") and port.get("number"):
        wrong.append(fields.invalid(path, "", "cannot set both port name & port number"))
    elif port.get("name"):
        wrong += names.check(f"{at}.name", port["name"], names.port_name_errors)
    elif port.get("number"):
        wrong += check_port(f"{at}.number", port["number"])
    else:
        wrong.append(fields.required(path, "port name or number is required"))
    return wrong


class IngressStrategy(Strategy):
    """Validates an Ingress."""

    generation = True
    update_errors_first = False
    first_status: ClassVar[Object] = {"loadBalancer": {}}
    defaults = Defaults(made={"spec": NOTHING})
    rules = RuleTable(
        ("spec", _require_backend_or_rules),
        ("spec.defaultBackend", _check_backend),
        ("spec.rules[].host?", check_no_ip, _check_host),
        ("spec.rules[].http.paths", REQUIRED),
        ("spec.rules[].http.paths[]", _check_http_path),
        ("spec.tls[].hosts[]", _check_host),
        ("spec.tls[].secretName?", SUBDOMAIN),
        ("spec.ingressClassName", SUBDOMAIN),
    )
    status_rules = RuleTable(
        ("status.loadBalancer.ingress[].ip?", name_rule_test(strict_ip_errors)),
        ("status.loadBalancer.ingress[].hostname?", SUBDOMAIN, check_no_ip),
    )

    def validate_create(self, obj: Object) -> list[Cause]:
        """Refuse a `kubernetes.io/ingress.class` annotation that contradicts `ingressClassName`."""
        said = obj["metadata"].get("annotations", {}).get(_CLASS_ANNOTATION)
        if said is None or obj["spec"].get("ingressClassName") in (None, said):
            return []
        detail = "must match `ingressClassName` when both are specified"
        return [fields.invalid(f"annotations.{_CLASS_ANNOTATION}", said, detail)]

    def warnings(self, obj: Object) -> Sequence[str]:
        """Warn if an Ingress has `kubernetes.io/ingress.class` instead of `ingressClassName`."""
        annotated = _CLASS_ANNOTATION in obj["metadata"].get("annotations", {})
        old = annotated and "ingressClassName" not in obj.get("spec", {})
        return (_OLD_CLASS,) if old else ()

    def update_warnings(self, new: Object, old: Object) -> Sequence[str]:  # noqa: ARG002
        """Return none: the annotation is only discouraged for new Ingresses."""
        return ()


def _check_parameters_scope(path: str, parameters: Object) -> list[Cause]:
    scope = parameters["scope"]
    namespace = parameters.get("namespace")
    at = f"{path}.namespace"
    detail = f"`parameters.scope` is set to '{scope}'"
    if scope == "Namespace":
        return [fields.required(at, detail)] if namespace is None else LABEL(at, namespace)
    if scope == "Cluster":
        return [] if namespace is None else [fields.forbidden(at, detail)]
    return [fields.unsupported(f"{path}.scope", scope, ("Cluster", "Namespace"))]


class IngressClassStrategy(Strategy):
    """Defaults and validates an IngressClass, whose `spec.controller` is immutable."""

    generation = True
    defaults = Defaults(
        made={"spec": Defaults(within={"parameters": Defaults(absent={"scope": "Cluster"})})}
    )
    rules = RuleTable(
        ("spec.controller", max_length(250)),
        ("spec.controller", REQUIRED, check_domain_path),
        ("spec.parameters", _REFERENCE, _check_parameters_scope),
    )

    def validate_update(self, new: Object, old: Object) -> list[Cause]:
        """Refuse a change of an IngressClass's `spec.controller`."""
        now, was = (each.get("spec", {}).get("controller", "") for each in (new, old))
        return [] if now == was else [fields.invalid("spec.controller", now, fields.IMMUTABLE)]


def _default_policy_types(spec: Object) -> None:
    if not spec.get("policyTypes"):
        spec["policyTypes"] = ["Ingress", "Egress"] if spec.get("egress") else ["Ingress"]


def _check_policy_types(path: str, types: list[str]) -> list[Cause]:
    if len(types) > 2:
        return [fields.invalid(path, types, "may not specify more than two policyTypes")]
    allowed = ("Ingress", "Egress")
    return [
        fields.unsupported(f"{path}[{index}]", kind, allowed)
        for index, kind in enumerate(types)
        if kind not in allowed
    ]


def _check_policy_port(path: str, each: Object) -> list[Cause]:
    port = each.get("port")
    end = each.get("endPort")
    at = f"{path}.endPort"
    wrong: list[Cause] = []
    if isinstance(port, int):
        wrong += check_port(f"{path}.port", port)
        if end is not None and end < port:
            detail = "must be greater than or equal to `port`"
            wrong.append(fields.invalid(at, port, detail))  # upstream shows the other port
        return wrong if end is None else wrong + check_port(at, end)
    if end is not None:
        why = "not specified" if port is None else "non-numeric"
        wrong.append(fields.invalid(at, end, f"may not be specified when `port` is {why}"))
    return (
        wrong if port is None else wrong + names.check(f"{path}.port", port, names.port_name_errors)
    )


def _check_peer(path: str, peer: Object) -> list[Cause]:
    if not peer:
        return [fields.required(path, "must specify a peer")]
    if "ipBlock" not in peer or len(peer) == 1:
        return []
    return [fields.forbidden(path, "may not specify both ipBlock and another peer")]


def _check_ip_block_except(path: str, block: Object) -> list[Cause]:
    whole = parse_cidr(block.get("cidr", ""))
    wrong = list[Cause]()
    if whole is None:
        return wrong
    for index, text in enumerate(block.get("except", ())):
        at = f"{path}.except[{index}]"
        part = parse_cidr(text)
        wrong += names.check(at, text, strict_cidr_errors)
        if part is not None and (
            part.version != whole.version
            or part.prefixlen <= whole.prefixlen
            or part.network_address not in whole
        ):
            wrong.append(fields.invalid(at, text, "must be a strict subset of `cidr`"))
    return wrong


_PEER = RuleTable(
    ("podSelector", validate_label_selector),
    ("namespaceSelector", validate_label_selector),
    (
        "ipBlock",
        RuleTable(("cidr", REQUIRED, name_rule_test(strict_cidr_errors))),
        _check_ip_block_except,
    ),
    ("", _check_peer),
)
_PORT = RuleTable(("protocol", one_of("TCP", "UDP", "SCTP")), ("", _check_policy_port))
_TRAFFIC = Defaults(within={"ports": Defaults(absent={"protocol": "TCP"})})


class NetworkPolicyStrategy(Strategy):
    """Defaults and validates a NetworkPolicy.

    `policyTypes` defaults to Ingress, and also Egress if the policy has egress rules.
    """

    generation = True
    defaults = Defaults(
        made={
            "spec": Defaults(
                made={"podSelector": NOTHING},
                within={"ingress": _TRAFFIC, "egress": _TRAFFIC},
                then=_default_policy_types,
            )
        }
    )
    rules = RuleTable(
        ("spec.podSelector", validate_label_selector),
        ("spec.ingress[].ports[]", _PORT),
        ("spec.ingress[].from[]", _PEER),
        ("spec.egress[].ports[]", _PORT),
        ("spec.egress[].to[]", _PEER),
        ("spec.policyTypes", _check_policy_types),
    )

    def warnings(self, obj: Object) -> Sequence[str]:
        """Warn of an `ipBlock` that is not in canonical form."""
        found: list[str] = []
        for direction, peers in (("ingress", "from"), ("egress", "to")):
            for index, rule in enumerate(obj.get("spec", {}).get(direction, ())):
                for at, peer in enumerate(rule.get(peers, ())):
                    path = f"spec.{direction}[{index}].{peers}[{at}].ipBlock"
                    block = peer.get("ipBlock", {})
                    found += address_warnings(f"{path}.cidr", block.get("cidr", ""))
                    found += address_list_warnings(f"{path}.except", block.get("except", ()))
        return found


def _hosts_cell(obj: Obj, _: float) -> str:
    rules = obj.get("spec", {}).get("rules") or ()
    shown = [index for index, rule in enumerate(rules) if rule.get("host")][:3]
    text = ",".join(rules[index]["host"] for index in shown)
    if len(shown) == 3 and shown[-1] < len(rules) - 1:
        return f"{text} + {len(rules) - 3} more..."  # as in Kubernetes, rules without a host count
    return text or "*"


def _class_parameters_cell(obj: Obj, _: float) -> str:
    found = obj.get("spec", {}).get("parameters")
    if not found:
        return NONE
    group = f".{found['apiGroup']}" if found.get("apiGroup") else ""
    return f"{found.get('kind', '')}{group}/{found.get('name', '')}"


ROWS = (
    Resource(
        kinds.INGRESS,
        IngressStrategy(),
        build_columns(
            "Name",
            ("Class", "spec.ingressClassName", NONE),
            ("Hosts", _hosts_cell),
            ("Address", lambda obj, _: ",".join(load_balancer_addresses(obj))),
            ("Ports", lambda obj, _: "80, 443" if obj.get("spec", {}).get("tls") else "80"),
            "Age",
        ),
        storage_prefix="/registry/ingress/",
        short_names=("ing",),
        subresources=(STATUS,),
        effect="the ingress controller, with `--ingress`",
    ),
    Resource(
        kinds.INGRESS_CLASS,
        IngressClassStrategy(),
        build_columns(
            "Name",
            ("Controller", "spec.controller", ""),
            ("Parameters", _class_parameters_cell),
            "Age",
        ),
        effect="names the controller; the default class is written into new Ingresses",
    ),
    Resource(
        kinds.NETWORK_POLICY,
        NetworkPolicyStrategy(),
        build_columns(
            "Name",
            (
                "Pod-Selector",
                lambda obj, _: selector_text(obj.get("spec", {}).get("podSelector") or {}),
            ),
            "Age",
        ),
        short_names=("netpol",),
        effect="enforced by the proxy of each node",
    ),
)
