"""Cluster IPs and IP families of a Service: core `ValidateServiceClusterIPsRelatedFields`.

IPv4 is the primary family of every cluster. What depends on whether the cluster also has IPv6 is in
`fit_ip_families`, which the allocator calls. Source of that: service REST storage,
`initIPFamilyFields`.
"""

from collections.abc import Collection

from wherry.api import Object
from wherry.api.errors import Cause
from wherry.api.families import IPV4, IPV6, family_of
from wherry.kinds.rules import fields
from wherry.kinds.rules.formats import check_ip, check_optional_enum, parse_ip
from wherry.kinds.strategy import keep_field

_FAMILIES = (IPV4, IPV6)
_PER_FAMILY = {"clusterIPs": "cluster IP", "ipFamilies": "IP family"}
_POLICY = "spec.ipFamilyPolicy"
_FAMILY_POLICIES = ("PreferDualStack", "RequireDualStack", "SingleStack")
_IPS = "spec.clusterIPs"
_ONCE = "may not change once set"


def is_headless(spec: Object) -> bool:
    """Tell whether a Service is headless: its `clusterIPs` is `["None"]`."""
    found: bool = spec.get("clusterIPs") == ["None"]
    return found


def _is_headless_selectorless(spec: Object) -> bool:
    return spec.get("clusterIP") == "None" and not spec.get("selector")


def _canonical_ip(text: str) -> str:
    address = parse_ip(text)
    return str(address) if address is not None and address.version == 6 else text


def _canonicalize_cluster_ips(spec: Object) -> None:
    """Rewrite a Service's IPv6 cluster IPs in canonical form, since others compare strings.

    Those are the allocator and the nodes.
    """
    if "clusterIP" in spec:
        spec["clusterIP"] = _canonical_ip(spec["clusterIP"])
    if "clusterIPs" in spec:
        spec["clusterIPs"] = list(map(_canonical_ip, spec["clusterIPs"]))


def sync_cluster_ips(spec: Object, was: Object) -> None:
    """Copy `clusterIP` to `clusterIPs` if a client changed only the former."""
    _canonicalize_cluster_ips(spec)
    one = spec.get("clusterIP", "")
    many = spec.get("clusterIPs", [])
    if many == was.get("clusterIPs", []) and one != was.get("clusterIP", ""):
        spec.pop("clusterIPs", None)
        if one:
            spec["clusterIPs"] = [one]


def keep_cluster_ips(spec: Object, was: Object) -> None:
    """Keep the cluster IPs that an update omits; SingleStack releases the second one."""
    if "ExternalName" in (spec.get("type"), was.get("type")):
        return
    if "ipFamilyPolicy" not in spec:
        keep_field(spec, was, "ipFamilyPolicy")
    for field in ("clusterIP", "ipFamilies"):
        if not spec.get(field):
            keep_field(spec, was, field)
    if not spec.get("clusterIPs") and spec.get("clusterIP") == was.get("clusterIP"):
        keep_field(spec, was, "clusterIPs")
    for field in _PER_FAMILY if spec.get("ipFamilyPolicy") == "SingleStack" else ():
        if field in spec and spec[field] == was.get(field):
            spec[field] = spec[field][:1]


def default_addresses(spec: Object) -> None:
    """Default `clusterIPs` from `clusterIP`, and then `ipFamilyPolicy` and `ipFamilies`."""
    _canonicalize_cluster_ips(spec)
    if spec.get("clusterIP") and not spec.get("clusterIPs"):
        spec["clusterIPs"] = [spec["clusterIP"]]
    manual = _is_headless_selectorless(spec)
    spec.setdefault("ipFamilyPolicy", "RequireDualStack" if manual else "SingleStack")
    if not spec.get("ipFamilies"):
        first = spec.get("clusterIP", "")
        spec["ipFamilies"] = [family_of(first) if parse_ip(first) else IPV4]
    single = spec["ipFamilyPolicy"] == "SingleStack"
    if manual and not single and len(spec["ipFamilies"]) == 1:
        other = {"IPv4": "IPv6", "IPv6": "IPv4"}.get(spec["ipFamilies"][0])
        if other:
            spec["ipFamilies"] = [*spec["ipFamilies"], other]


def validate_addresses(spec: Object) -> list[Cause]:
    """Return the errors in a Service's `clusterIPs`, `ipFamilies` and `ipFamilyPolicy`.

    These checks do not depend on which IP families the cluster has.
    """
    if spec["type"] == "ExternalName":
        return []
    wrong = _check_cluster_ip_agrees(spec) + _check_ip_families(spec)
    listed = _check_cluster_ips(spec.get("clusterIPs", []))
    wrong += listed
    if not listed:
        wrong += _check_ips_match_families(spec)
    return wrong or _check_single_stack(spec)


def _check_cluster_ip_agrees(spec: Object) -> list[Cause]:
    one = spec.get("clusterIP", "")
    many = spec.get("clusterIPs", [])
    if one and not many:
        return [fields.required(_IPS)]
    if not one and many:
        return [fields.invalid(_IPS, many, "must be empty when `clusterIP` is not specified")]
    if many[:1] != [one] and one:
        return [fields.invalid(_IPS, many, "first value must match `clusterIP`")]
    return []


def _check_ip_families(spec: Object) -> list[Cause]:
    wrong: list[Cause] = []
    seen: set[str] = set()
    for index, family in enumerate(spec.get("ipFamilies", ())):
        path = f"spec.ipFamilies[{index}]"
        if family not in _FAMILIES:
            wrong.append(fields.unsupported(path, family, _FAMILIES))
        if family in seen:
            wrong.append(fields.duplicate(path, family))
        seen.add(family)
    return wrong + check_optional_enum("spec", spec, "ipFamilyPolicy", _FAMILY_POLICIES)


def _check_cluster_ips(ips: list[str]) -> list[Cause]:
    wrong: list[Cause] = []
    for index, ip in enumerate(ips):
        if index == 0 and ip == "None":
            if len(ips) > 1:
                detail = "'None' must be the first and only value"
                wrong.append(fields.invalid(_IPS, ips, detail))
            continue
        wrong += check_ip(f"{_IPS}[{index}]", ip)
    if len(ips) > 2:
        wrong.append(fields.invalid(_IPS, ips, "may only hold up to 2 values"))
    return wrong


def _check_ips_match_families(spec: Object) -> list[Cause]:
    """Check that `clusterIPs` has one address for each family, in the order of `ipFamilies`."""
    ips = spec.get("clusterIPs", [])
    families = spec.get("ipFamilies", [])
    wrong: list[Cause] = []
    if len(ips) > 1 and len({":" in ip for ip in ips}) < len(ips):
        detail = "may specify no more than one IP for each IP family"
        wrong.append(fields.invalid(_IPS, ips, detail))
    if is_headless(spec):
        return wrong
    for index, (ip, family) in enumerate(zip(ips, families, strict=False)):
        address = parse_ip(ip)
        if address is not None and family in _FAMILIES and family != f"IPv{address.version}":
            detail = f"expected an {family} value as indicated by `ipFamilies[{index}]`"
            wrong.append(fields.invalid(f"{_IPS}[{index}]", ip, detail))
    return wrong


def _check_single_stack(spec: Object) -> list[Cause]:
    detail = "must be 'RequireDualStack' or 'PreferDualStack' when multiple {} are specified"
    return [
        fields.invalid(_POLICY, "SingleStack", detail.format(what))
        for what, field in (("cluster IPs", "clusterIPs"), ("IP families", "ipFamilies"))
        if spec.get("ipFamilyPolicy") == "SingleStack" and len(spec.get(field, ())) == 2
    ]


def fit_ip_families(spec: Object, configured: Collection[str]) -> list[Cause]:
    """Fit a Service's `ipFamilies` to the cluster's `configured` families; return the errors.

    A second family is added if `ipFamilyPolicy` asks for it; one that the cluster lacks is an
    error.

    A headless Service without selector may have any families: its owner writes the endpoints.
    """
    if _is_headless_selectorless(spec):
        return []
    ips = spec.get("clusterIPs", [])
    families = spec.get("ipFamilies", [IPV4])
    policy = spec.get("ipFamilyPolicy", "SingleStack")
    wrong: list[Cause] = []
    if policy == "RequireDualStack" and len(configured) < 2:
        detail = "this cluster is not configured for dual-stack services"
        wrong.append(fields.invalid(_POLICY, policy, detail))
    wrong += [
        fields.invalid(f"spec.ipFamilies[{index}]", family, "not configured on this cluster")
        for index, family in enumerate(families)
        if family not in configured
    ]
    if not wrong and len(ips) > len(configured):
        wrong.append(fields.invalid(f"{_IPS}[1]", ips, "IPv6 is not configured on this cluster"))
    more = [f for f in configured if f not in families and policy != "SingleStack"]
    spec["ipFamilies"] = [*families, *more]
    return wrong


def validate_addresses_update(new: Object, old: Object) -> list[Cause]:
    """Refuse changes of cluster IPs and families; only SingleStack may release the second ones."""
    if "ExternalName" in (new.get("type"), old.get("type")):
        return []
    if is_headless(new) and is_headless(old):
        return []
    if validate_addresses(new) and not validate_addresses(old):
        return []  # the update is refused for that alone
    policy = new.get("ipFamilyPolicy")
    wrong = [
        fields.invalid(_POLICY, policy, f"must be 'SingleStack' to release the secondary {what}")
        for field, what in _PER_FAMILY.items()
        if policy != "SingleStack"
        and not is_headless(old)
        and 0 < len(new.get(field, ())) < len(old.get(field, ()))
    ]
    now = new.get("clusterIPs", [])
    was = old.get("clusterIPs", [])
    if was and not now:
        wrong.append(fields.invalid(f"{_IPS}[0]", now, "primary clusterIP can not be unset"))
    changed = [index for index in range(min(len(now), len(was))) if now[index] != was[index]]
    wrong += [fields.invalid(f"{_IPS}[{index}]", now, _ONCE) for index in changed]
    if is_headless(new) != is_headless(old):
        return wrong
    families = new.get("ipFamilies", [])
    before = old.get("ipFamilies", [])
    if before and families and families[0] != before[0]:
        wrong.append(fields.invalid("spec.ipFamilies[0]", families, _ONCE))
    return wrong
