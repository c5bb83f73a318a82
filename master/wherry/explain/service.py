"""Why a Service leads nowhere. Pure."""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from difflib import get_close_matches
from typing import Final

from wherry.api.kinds import ENDPOINT_SLICE, POD, SERVICE
from wherry.api.load_balancer import condition_of
from wherry.api.objects import EndpointSlice, Service
from wherry.api.objects.service import SERVICE_NAME_LABEL
from wherry.control.explanation import BROKEN, FINE, WAITING, Ref
from wherry.explain.answer import Answer, Table
from wherry.explain.reader import CachedReader
from wherry.explain.views import Pod
from wherry.explain.workload import causes

_DNS: Final = "kube-system/kube-dns"


def explain_service(service: Service, reader: CachedReader) -> Answer:
    """Say where a Service leads, or why it has no endpoints."""
    meta, spec = service.metadata, service.spec
    about = Ref.of(SERVICE, meta)
    if spec.type == "ExternalName":
        return Answer(
            about, FINE, "ExternalName", f"is an alias: DNS answers with {spec.external_name}"
        )
    slices = [
        each
        for each in reader.all(ENDPOINT_SLICE, EndpointSlice, meta.namespace)
        if each.metadata.labels.get(SERVICE_NAME_LABEL) == meta.name
    ]
    rows = [
        (
            address,
            "no" if endpoint.conditions.ready is False else "yes",
            _target(endpoint.target_ref),
        )
        for each in slices
        for endpoint in each.endpoints
        for address in endpoint.addresses
    ]
    details = (Table("ENDPOINTS", ("ADDRESS", "READY", "POD"), rows),) if rows else ()
    ready = sum(row[1] == "yes" for row in rows)
    if ready:
        ports = {f"{port.port}" for each in slices for port in each.ports if port.port}
        to = f", port {', '.join(sorted(ports))}" if ports else ""
        waits = _waits_for_address(service)
        if waits:
            cause = f"works inside the cluster, and {waits}"
            return Answer(about, BROKEN, "NoExternalAddress", cause, _NODE_PORT, details=details)
        return Answer(
            about,
            FINE,
            "Ready",
            f"leads to {ready} ready endpoint{'s' * (ready > 1)}{to}",
            details=details,
        )
    if meta.key == _DNS:
        cause = "is answered by the DNS server of each node, and needs no endpoints"
        return Answer(about, FINE, "Ready", cause, details=details)
    if not spec.selector:
        return Answer(
            about,
            BROKEN,
            "NoSelector",
            "has no selector and no endpoints",
            "give it a selector, or write Endpoints or an EndpointSlice for it by hand",
        )
    answer = _without_endpoints(service, spec.selector, reader, details)
    if waits := _waits_for_address(service):
        answer = replace(
            answer,
            because=(
                *answer.because,
                Answer(about, BROKEN, "NoExternalAddress", waits, _NODE_PORT),
            ),
        )
    return answer


_NODE_PORT: Final = (
    "see docs/load-balancer.md for pools and classes, or reach the Service by its node port on "
    "any node's address: kubectl get service shows PORT:NODEPORT"
)


def _waits_for_address(service: Service) -> str:
    """Say why a LoadBalancer Service waits for its address; return "" if it does not wait."""
    if service.spec.type != "LoadBalancer" or service.status.load_balancer.ingress:
        return ""
    if refusal := condition_of(service):
        return f"has no external address: {refusal.message}"
    if name := service.spec.load_balancer_class:
        return f"waits: no controller serves its loadBalancerClass {name}"
    return "waits: no controller has given it an external address"


def _target(ref: object) -> str:
    return str(getattr(ref, "name", "") or "-")


def _without_endpoints(
    service: Service, selector: Mapping[str, str], reader: CachedReader, details: tuple[Table, ...]
) -> Answer:
    meta = service.metadata
    about = Ref.of(SERVICE, meta)
    wanted = ",".join(f"{key}={value}" for key, value in selector.items())
    there = [pod for pod in reader.all(POD, Pod, meta.namespace) if not pod.finished]
    pods = [pod for pod in there if selector.items() <= pod.metadata.labels.items()]
    if not pods:
        near = _nearest(selector, there)
        hint = f", but {near}" if near else ""
        return Answer(
            about,
            BROKEN,
            "SelectorMatchesNoPod",
            f"has no endpoints, because no pod in namespace {meta.namespace} has the labels of its "
            f"selector ({wanted}){hint}",
            "let spec.selector name the labels that the pods have (kubectl get pods --show-labels), "
            "or create the pods",
            "the EndpointSlice controller adds pods as soon as they match and are ready",
            details=details,
        )
    ready = [pod for pod in pods if pod.ready]
    if ready:
        named = {str(p.target_port) for p in service.spec.ports if isinstance(p.target_port, str)}
        have = {port.name for pod in ready for c in pod.spec.containers for port in c.ports}
        missing = sorted(named - have)
        if missing:
            return Answer(
                about,
                BROKEN,
                "TargetPortNotFound",
                f"has no endpoints, because no container has a port of the name {missing[0]} "
                "(targetPort)",
                "correct targetPort, or name the port in the pod template",
                details=details,
            )
        return Answer(
            about,
            WAITING,
            "NoEndpoints",
            f"has no endpoints yet, and {len(ready)} pods are ready",
            next="the EndpointSlice controller adds them",
            details=details,
        )
    return Answer(
        about,
        WAITING,
        "NoEndpoints",
        f"has no ready endpoints, because {'none of its pods' if len(pods) > 1 else 'its only pod'} "
        f"{'is' if len(pods) > 1 else 'is not'} ready",
        next="the EndpointSlice controller adds pods as soon as they are ready",
        because=causes(pods, reader),
        details=details,
    )


def _nearest(selector: Mapping[str, str], pods: Sequence[Pod]) -> str:
    """Name a pod whose labels are nearly those of the selector: a misspelling, mostly."""
    for key, value in selector.items():
        others = selector.items() - {(key, value)}
        alike = {
            pod.metadata.labels[key]: pod.metadata.name
            for pod in pods
            if others <= pod.metadata.labels.items() and key in pod.metadata.labels
        }
        for close in get_close_matches(value, alike, 1):
            return f"pod/{alike[close]} has {key}={close}"
    return ""
