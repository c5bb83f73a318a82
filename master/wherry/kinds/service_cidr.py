"""Validation and `kubectl get` columns of ServiceCIDR and IPAddress."""

from typing import ClassVar

from wherry.api import Object, kinds
from wherry.api.errors import Cause
from wherry.api.objects.service_cidr import DEFAULT_SERVICE_CIDR
from wherry.kinds.columns import NONE, Obj, build_columns
from wherry.kinds.resource import STATUS, Resource
from wherry.kinds.rules import fields, names
from wherry.kinds.rules.address import canonical_cidr_errors, canonical_ip_errors
from wherry.kinds.rules.formats import parse_cidr
from wherry.kinds.rules.validation_table import (
    PRESENT,
    REQUIRED,
    SEGMENT,
    STRUCT,
    SUBDOMAIN,
    RuleTable,
)
from wherry.kinds.strategy import Strategy


def _check_cidrs(path: str, spec: Object) -> list[Cause]:
    """Check that a ServiceCIDR has one or two canonical CIDRs, of different IP families."""
    cidrs = spec.get("cidrs", [])
    at = f"{path}.cidrs"
    if not cidrs:
        return [fields.required(at, "at least one CIDR required")]
    if len(cidrs) > 2:
        return [fields.invalid(at, spec, "may only hold up to 2 values")]
    families = {network.version for network in map(parse_cidr, cidrs) if network is not None}
    if len(families) != len(cidrs) > 1:
        detail = (
            "may specify no more than one IP for each IP family, i.e 192.168.0.0/24 and "
            "2001:db8::/64"
        )
        return [fields.invalid(at, spec, detail)]
    return [
        cause
        for index, cidr in enumerate(cidrs)
        for cause in names.check(f"{at}[{index}]", cidr, canonical_cidr_errors)
    ]


class ServiceCIDRStrategy(Strategy):
    """Validates a ServiceCIDR, a range from which Services get their cluster IPs."""

    first_status: ClassVar[Object] = {}
    status_metadata = ()

    def prepare_create(self, obj: Object) -> None:
        """Mark the default ServiceCIDR as Ready; it mirrors the API server's flag."""
        super().prepare_create(obj)
        if obj["metadata"].get("name") == DEFAULT_SERVICE_CIDR:
            ready = {
                "type": "Ready",
                "status": "True",
                "reason": "",
                "message": "Kubernetes default Service CIDR is ready",
                "lastTransitionTime": obj["metadata"]["creationTimestamp"],
            }
            obj["status"] = {"conditions": [ready]}

    def validate_create(self, obj: Object) -> list[Cause]:
        return _check_cidrs("spec", obj.get("spec", {}))

    def validate_update(self, new: Object, old: Object) -> list[Cause]:
        """Refuse changes of a ServiceCIDR's ranges, except adding one of the other IP family."""
        now, was = (each.get("spec", {}).get("cidrs", []) for each in (new, old))
        if len(now) != len(was) and (len(was), len(now)) != (1, 2):
            return [fields.invalid("spec.cidrs", now, fields.IMMUTABLE)]
        changed = [
            fields.invalid(f"spec.cidrs[{index}]", now[index], fields.IMMUTABLE)
            for index, cidr in enumerate(was)
            if now[index] != cidr
        ]
        # Kubernetes reports these as `spec.cidrs.cidrs`.
        return changed + (_check_cidrs("spec.cidrs", new["spec"]) if len(now) > len(was) else [])


class IPAddressStrategy(Strategy):
    """Validates an IPAddress, whose name is the address and whose `parentRef` is immutable."""

    check_name = staticmethod(canonical_ip_errors)
    rules = RuleTable(
        ("spec", STRUCT, RuleTable(("parentRef", PRESENT))),
        ("spec.parentRef.group?", SUBDOMAIN),
        ("spec.parentRef.resource", REQUIRED, SEGMENT),
        ("spec.parentRef.name", REQUIRED, SEGMENT),
        ("spec.parentRef.namespace", SEGMENT),
    )
    fixed = ("spec.parentRef",)


def _parent_ref_cell(obj: Obj, _: float) -> str:
    parent = obj.get("spec", {}).get("parentRef")
    if not parent:
        return NONE
    group = f".{parent['group']}" if parent.get("group") else ""
    of = (f"{parent.get('resource', '')}{group}".lower(), parent.get("namespace", ""))
    return "/".join([*filter(None, of), parent.get("name", "")])


ROWS = (
    Resource(
        kinds.IP_ADDRESS,
        IPAddressStrategy(),
        build_columns("Name", ("ParentRef", _parent_ref_cell), "Age"),
        short_names=("ip",),
    ),
    Resource(
        kinds.SERVICE_CIDR,
        ServiceCIDRStrategy(),
        build_columns(
            "Name", ("CIDRs", lambda obj, _: ",".join(obj.get("spec", {}).get("cidrs", ()))), "Age"
        ),
        subresources=(STATUS,),
        effect="Services get cluster IPs from its ranges",
    ),
)
