"""Simulates a pod's DNS lookup, with the agent's resolv.conf and the DNS server's code. Pure."""

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Final

from wherry.agent.pod.runtime_config import NodePodSettings, dns_settings
from wherry.agent.spec import views as agent
from wherry.api.errors import ForbiddenError
from wherry.api.kinds import NAMESPACE, POD, SERVICE
from wherry.api.objects import Meta, Service
from wherry.api.objects.service import derived_name
from wherry.control.explanation import BROKEN, FINE, WAITING, Ref, State, Step
from wherry.dns.answer import CLUSTERSET, ClusterDomain, RecordType, answer, split_labels
from wherry.dns.zone import Zone, service_record
from wherry.explain import fix
from wherry.explain.answer import root_cause
from wherry.explain.packet import cluster_link
from wherry.explain.packet.connection_ends import ConnectionEnd
from wherry.explain.packet.dns_server import dns_server_failure
from wherry.explain.reader import CachedReader, format_refusal
from wherry.explain.traffic.service import explain_service, slices_of
from wherry.explain.views import Pod

DOMAIN: Final = NodePodSettings("").cluster_domain
"""The default; no object tells the agents' `--cluster-domain`."""
SHADOWED: Final = "NameShadowed"
_MAX_ALIASES: Final = 5
_ZONE: Final = ClusterDomain(split_labels(DOMAIN))


@dataclass(frozen=True, slots=True)
class LookupResult:
    """The result of a simulated DNS lookup: its trace step, and any addresses and Service."""

    step: Step
    addresses: tuple[str, ...] = ()
    service: Service | None = None


def _dns_step(state: State, reason: str, text: str, helps: str = "", *objects: Ref) -> Step:
    return Step("dns", state, reason, text, helps, objects)


def dns_server(reader: CachedReader) -> str:
    """Return the cluster IP of the Service kube-dns, or the default DNS address without it."""
    known = reader.get_if_permitted(SERVICE, Service, "kube-dns", "kube-system")
    return known.spec.cluster_ip if known else NodePodSettings("").cluster_dns[0]


def resolve_host(name: str, client: ConnectionEnd, pod: Pod, reader: CachedReader) -> LookupResult:
    """Simulate the lookup of the host `name` in `pod`: hostAliases, search path and DNS."""
    meta = pod.metadata
    whole = reader.get_object(POD, agent.Pod, meta.name, meta.namespace) or agent.Pod()
    for alias in whole.spec.host_aliases:
        if name in alias.hostnames:
            text = f"{name} is {alias.ip}, by the pod's hostAliases"
            return LookupResult(_dns_step(FINE, "Resolved", text), (alias.ip,))
    server = dns_server(reader)
    settings = dns_settings(whole, NodePodSettings("", cluster_dns=(server,)))
    if server not in settings.servers:
        step = _external_resolver_step(name, whole, settings.servers)
        policy_name = "ClusterFirstWithHostNet" if whole.spec.host_network else "ClusterFirst"
        found_fix = fix.pod_template_fix(
            Ref.of(POD, meta), lambda _: {"dnsPolicy": policy_name}, reader
        )
        return LookupResult(replace(step, helps=f"set dnsPolicy to {policy_name}", fix=found_fix))
    if failure := dns_server_failure(client, server, reader):
        return LookupResult(failure)
    searched = [] if name.endswith(".") else [f"{name}.{each}" for each in settings.searches]
    failures: list[Step] = []
    for full in (*searched, name):
        try:
            found = _look_up_fqdn(full, pod, reader, _MAX_ALIASES)
        except ForbiddenError as error:
            # The search path also makes up namespaces, such as `local` of `cluster.local`.
            if split_labels(full)[-len(_ZONE.name) - 2] != _ZONE.name[-1]:
                why = format_refusal(error)
                failures.append(_dns_step(WAITING, "Forbidden", f"not checked: {why}"))
            continue
        if found is not None and found.step.state != BROKEN:
            return found
        failures += [found.step] if found else []
    return LookupResult(failures[-1] if failures else _unknown_name_step(name, pod, reader))


def host_alias_overrides(found: LookupResult, pod: Pod, reader: CachedReader) -> list[Step]:
    """Return a trace step for each name of the found Service that `hostAliases` override."""
    if found.service is None:
        return []
    meta = pod.metadata
    ref = Ref.of(SERVICE, found.service.metadata)
    names = [ref.name] if ref.namespace == meta.namespace else []
    names += [f"{ref.name}.{ref.namespace}", f"{ref.name}.{ref.namespace}.svc"]
    whole = reader.get_object(POD, agent.Pod, meta.name, meta.namespace) or agent.Pod()
    return [
        _dns_step(
            WAITING,
            SHADOWED,
            f"{name} is {alias.ip} by the pod's hostAliases, and does not lead to {ref}",
            (
                f"remove {name} from spec.hostAliases, or connect to "
                f"{ref.name}.{ref.namespace}.svc.{DOMAIN}"
            ),
            ref,
        )
        for alias in whole.spec.host_aliases
        for name in names
        if name in alias.hostnames and alias.ip not in found.addresses
    ]


def _external_resolver_step(name: str, pod: agent.Pod, servers: Sequence[str]) -> Step:
    spec = pod.spec
    on_host = spec.host_network and spec.dns_policy == "ClusterFirst"
    why = "hostNetwork" if on_host else f"dnsPolicy {spec.dns_policy}"
    whose = ", ".join(servers) or "the node's DNS servers"
    inside = "." not in name or name.rstrip(".").endswith((DOMAIN, ".svc"))
    return _dns_step(
        BROKEN if inside and not servers else WAITING,
        "NotClusterDNS",
        f"the pod has {why}, so it asks {whose} for {name}, and not the cluster's DNS",
    )


def _look_up_fqdn(full: str, pod: Pod, reader: CachedReader, aliases: int) -> LookupResult | None:
    labels = split_labels(full)
    if labels[-3:] == ("svc", *CLUSTERSET) and len(labels) >= 5:
        return _look_up_service_import(full, reader)
    return _look_up_in_cluster(full, pod, reader, aliases)


def _look_up_in_cluster(
    full: str, pod: Pod, reader: CachedReader, aliases: int
) -> LookupResult | None:
    """Look up the DNS name `full` in the cluster's zone; return None if there is no such name.

    The zone is built from just the one Service that the name could mean.
    """
    labels = split_labels(full)
    below = labels[: -len(_ZONE.name)] if labels[-len(_ZONE.name) :] == _ZONE.name else ()
    of_service = len(below) >= 3 and below[-1] == "svc"
    service = reader.get_object(SERVICE, Service, below[-3], below[-2]) if of_service else None
    zone = Zone([service_record(service, slices_of(service, reader))] if service else [])
    refs = (Ref.of(SERVICE, service.metadata),) if service else ()
    for wanted in sorted((RecordType.A, RecordType.AAAA), key=lambda t: not _has_ip_family(pod, t)):
        found = answer(labels, wanted, zone, _ZONE)
        if found is not None and found.chase:
            return _follow_cname(full, ".".join(found.chase), pod, reader, aliases, refs)
        if found is not None and found.records:
            addresses = tuple(str(record.data) for record in found.records)
            shown = addresses[0] if len(addresses) == 1 else f"{len(addresses)} addresses"
            return LookupResult(
                _dns_step(FINE, "Resolved", f"{full} is {shown}", "", *refs), addresses, service
            )
    if service is None or (len(below) > 3 and service.spec.cluster_ip != "None"):
        return None
    asked = (
        reader.get_if_permitted(POD, Pod, below[0], service.metadata.namespace)
        if len(below) > 3
        else None
    )
    if asked is not None and not asked.ready and asked.spec.subdomain == service.metadata.name:
        text = f"{full} has no address while pod/{below[0]} is not ready"
        helps = "if its peers must find it before that, set publishNotReadyAddresses in the Service"
        caution = "clients of the Service then also reach pods that are not ready"
        publish = fix.patch_fix(
            Ref.of(SERVICE, service.metadata),
            {"spec": {"publishNotReadyAddresses": True}},
            reader,
            caution=caution,
        )
        step = _dns_step(BROKEN, "NoEndpoints", text, helps, *refs, Ref.of(POD, asked.metadata))
        return LookupResult(replace(step, fix=publish))
    cause = root_cause(explain_service(service, reader))
    if cause.state == FINE:
        text = (
            f"{full} does not exist: service/{service.metadata.name} has no ready pod of that host "
            "name"
        )
        return LookupResult(_dns_step(BROKEN, "NameNotFound", text, _OWN_NAME, *refs))
    text = f"{full} has no address: {cause.kubectl_name} {cause.cause}"
    return LookupResult(
        replace(_dns_step(BROKEN, cause.reason, text, cause.helps, cause.about), fix=cause.fix)
    )


def _look_up_service_import(full: str, reader: CachedReader) -> LookupResult:
    """Resolve NAME.NAMESPACE.svc.clusterset.local, which the Service of a ServiceImport answers."""
    labels = split_labels(full)
    name, namespace = labels[-5:-3]
    service = reader.get_object(SERVICE, Service, derived_name(name), namespace)
    if service is None:
        why, helps = cluster_link.why_not_imported(name, namespace, reader)
        return LookupResult(
            _dns_step(BROKEN, "NotImported", f"{full} does not resolve: {why}", helps)
        )
    ref = Ref(cluster_link.SERVICE_IMPORT, name, namespace)
    found = answer(labels, RecordType.A, Zone([service_record(service, ())]), _ZONE)
    if found is None or not found.records:
        text = f"{full} does not exist: the pods behind {ref} have no names of their own"
        return LookupResult(
            _dns_step(BROKEN, "NameNotFound", text, f"connect to {'.'.join(labels[-5:])}")
        )
    address = str(found.records[0].data)
    text = f"{full} is {address}, the address of {ref}"
    return LookupResult(_dns_step(FINE, "Resolved", text, "", ref), (address,), service)


def _has_ip_family(pod: Pod, wanted: RecordType) -> bool:
    return any((":" in each.ip) == (wanted == RecordType.AAAA) for each in pod.status.pod_ips)


def _follow_cname(
    full: str, to: str, pod: Pod, reader: CachedReader, aliases: int, refs: tuple[Ref, ...]
) -> LookupResult:
    said = f"{full} is an alias of {to}"
    if not to.endswith((f".{DOMAIN}", ".svc.clusterset.local")):
        if "." in to and not to.endswith(".svc") and not to.replace(".", "").isdigit():
            return LookupResult(
                _dns_step(WAITING, "OutsideCluster", f"{said}, outside of the cluster", "", *refs)
            )
    elif aliases and (found := _look_up_fqdn(to, pod, reader, aliases - 1)):
        step = found.step
        told = _dns_step(
            step.state, step.reason, f"{said}; {step.text}", step.helps, *refs, *step.objects
        )
        return LookupResult(told, found.addresses, found.service)
    helps = f"externalName must be a whole DNS name, such as NAME.NAMESPACE.svc.{DOMAIN}"
    return LookupResult(
        _dns_step(BROKEN, "NameNotFound", f"{said}, which does not resolve", helps, *refs)
    )


_OWN_NAME: Final = (
    "connect to a Service. A pod has the name HOSTNAME.SUBDOMAIN only if it sets hostname and "
    "subdomain, and a headless Service is named as the subdomain"
)


def _unknown_name_step(name: str, pod: Pod, reader: CachedReader) -> Step:
    first, namespace, *_ = (*split_labels(name), pod.metadata.namespace, "")
    inside = "." not in name or ".svc." in f"{name}." or name.rstrip(".").endswith(DOMAIN)
    if name.count(".") == 1 and reader.get_if_permitted(POD, Meta, first, pod.metadata.namespace):
        # As in `db-0.db`.
        inside = True
        namespace = pod.metadata.namespace
    if not inside and not (
        name.count(".") == 1 and reader.get_if_permitted(NAMESPACE, Meta, namespace)
    ):
        text = f"{name} is not the name of a Service; the cluster's DNS asks its upstream servers"
        return _dns_step(WAITING, "OutsideCluster", text)
    text = f"{name} does not resolve"
    if reader.get_if_permitted(POD, Meta, first, namespace) and not reader.get_if_permitted(
        SERVICE, Meta, first, namespace
    ):
        ref = Ref(POD, first, namespace)
        return _dns_step(
            BROKEN, "NameNotFound", f"{text}: {ref} is a pod, not a Service", _OWN_NAME, ref
        )
    with suppress(ForbiddenError):
        for other in reader.list_objects(SERVICE, Meta, fields=f"metadata.name={first}"):
            there = other.metadata.namespace
            ref = Ref.of(SERVICE, other.metadata)
            helps = f"connect to {first}.{there}, or {first}.{there}.svc.{DOMAIN}"
            return _dns_step(
                BROKEN, "NameNotFound", f"{text}: {ref} is in namespace {there}", helps, ref
            )
    text = f"{text}: namespace {namespace} has no Service {first}"
    return _dns_step(BROKEN, "NameNotFound", text, "create the Service, or correct the name")
