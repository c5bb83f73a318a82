"""Follows the first packet of a connection from a pod to a Service, a pod, a name or an address.

    client -> dns -> [add-ons] -> service -+-> egress -> overlay -> ingress -> [add-ons] -> port
                                           +-> the same for each other endpoint
                                           +-> egress -> overlay -> link, for a ServiceImport's peer

Each step calls the code that decides it on the nodes, with the objects that the API has. It
therefore shows the rules that the nodes would write, and not those that their kernels have.
"""

from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from ipaddress import ip_address
from typing import Final

from msgspec import structs

from wherry.api import Json
from wherry.api.errors import ConfigError, ForbiddenError, NotFoundError
from wherry.api.families import family_of, join_host_port
from wherry.api.kinds import (
    DAEMON_SET,
    DEPLOYMENT,
    JOB,
    NODE,
    POD,
    REPLICA_SET,
    SERVICE,
    STATEFUL_SET,
)
from wherry.api.objects import Meta, Service, ServicePort
from wherry.control.explanation import (
    BROKEN,
    FINE,
    HINT,
    WAITING,
    Connection,
    Destination,
    Ref,
    State,
    Step,
    worst,
)
from wherry.dns.address import parse_address
from wherry.explain.answer import root_cause
from wherry.explain.observe import sockets
from wherry.explain.packet import (
    cluster_link,
    connect_attempt,
    network_policy,
    overlay,
    source_ranges,
)
from wherry.explain.packet.connection_ends import (
    ConnectionEnd,
    address_of,
    find_connection_end,
)
from wherry.explain.packet.dns_lookup import DOMAIN, SHADOWED, host_alias_overrides, resolve_host
from wherry.explain.packet.hooks import load_addon_hooks, make_hook_reader
from wherry.explain.packet.iptables_tracer import IptablesTracer, Packet
from wherry.explain.pods.pod import explain_pod
from wherry.explain.reader import CachedReader, UnavailableEvidence, format_refusal
from wherry.explain.traffic.service import (
    explain_service,
    format_declared_ports,
    lacks_port,
    slices_of,
)
from wherry.explain.views import Pod
from wherry.explain.workloads.workload import pods_of_workload
from wherry.proxy.config import RuleSettings
from wherry.proxy.iptables.render import render
from wherry.proxy.policy.isolation import EGRESS, INGRESS
from wherry.proxy.service_port import build_service_ports, without_left_out

MAX_BRANCHES: Final = 5
"""With more endpoints than this, those with the same outcome are shown as one."""
_WORKLOADS: Final = (DEPLOYMENT, REPLICA_SET, STATEFUL_SET, DAEMON_SET, JOB)
_ZONE: Final = "topology.kubernetes.io/zone"


@dataclass(frozen=True, slots=True)
class TracedRequest:
    """The HTTP request sent on a traced connection, for add-ons that route by its content."""

    method: str = "GET"
    path: str = "/"
    headers: tuple[tuple[str, str], ...] = ()


@dataclass(frozen=True, slots=True)
class ConnectionTrace:
    """The trace of a connection: its overall state, a summary, and the steps.

    The steps that all endpoints share come first, then those of each endpoint.
    """

    state: State
    summary: str
    steps: tuple[Step, ...]
    is_wherry: bool = True


def trace_connection(
    reader: CachedReader,
    source: Ref,
    target: Ref | str,
    port: int | str = "",
    protocol: str = "",
    request: TracedRequest | None = None,
    *,
    connect: bool = False,
) -> ConnectionTrace:
    """Trace a connection from `source` to `target` through DNS, Service rules and policies.

    A workload stands for one of its pods, and a string `target` is a host name or an IP address.

    Without `port`, it is the first of the Service or pod; without `protocol`, that port's or TCP.
    With `connect`, the pod also tries a real connection.

    Raises:
        NotFoundError: a pod or workload does not exist.
        ConfigError: a kind cannot be connected from or to, or the port is missing.
    """
    pod = _resolve_pod(source, reader)
    way = _ConnectionTracer(
        reader, pod, _parse_port(port), protocol.upper(), request or TracedRequest()
    )
    steps = tuple(way.trace_to(target))
    ends = f"pod/{pod.metadata.name}", f"{target}:{port}" if port else str(target)
    path = ConnectionTrace(
        worst(*(step.state for step in steps)), _summarize_trace(*ends, steps), steps
    )
    if connect and way.host:
        path = _with_attempt(path, way.attempt_real_connection(), *ends)
    if path.state != BROKEN and any(step.reason == SHADOWED for step in steps):
        summary = f"{ends[0]} may not reach {ends[1]}: its hostAliases hide a name of the Service"
        path = ConnectionTrace(WAITING, summary, path.steps)
    return replace(path, is_wherry=reader.is_wherry)


def trace_from_pod(reader: CachedReader, pod: Pod, host: str, port: str) -> ConnectionTrace:
    """Trace a connection from `pod` to `host`:`port`, even if the pod has since ended.

    Without `port`, the program may use any port of the Service, so the path is broken only if all
    of them are. It raises the same errors as `trace_connection`.
    """
    pod = structs.replace(pod, status=structs.replace(pod.status, phase="Running"))
    way = _ConnectionTracer(reader, pod, _parse_port(port), "", TracedRequest())
    steps = tuple(way.trace_to(host))
    first = ConnectionTrace(worst(*(step.state for step in steps)), "", steps)
    if first.state != BROKEN or port:
        return first
    others = (trace_from_pod(reader, pod, host, str(each)) for each in way.other_ports)
    return next((each for each in others if each.state != BROKEN), first)


def _parse_port(port: int | str) -> int | str:
    if isinstance(port, str) and port.isascii() and port.isdigit():
        port = int(port[:10])
    if isinstance(port, int) and not 0 < port < 65536:
        raise ConfigError(f"port {port} is not between 1 and 65535")
    return port


def _with_attempt(path: ConnectionTrace, tried: Step, source: str, target: str) -> ConnectionTrace:
    """Append the real connection attempt `tried` to `path`; it overrides the prediction.

    A success does not if the steps say that only some connections fail.
    """
    if tried.state == BROKEN and path.state == BROKEN:
        return replace(path, steps=(*path.steps, replace(tried, helps="", share=0.0)))
    steps = (*path.steps, tried)
    if tried.state == BROKEN:
        return ConnectionTrace(BROKEN, f"{source} does not reach {target}", steps)
    lost = sum(step.share for step in path.steps if step.state == BROKEN)
    if tried.state == FINE and (not lost or lost > 0.999_999):
        despite = ", although a step suggests otherwise" if lost else ""
        return ConnectionTrace(FINE, f"{source} reaches {target}{despite}", steps)
    if path.state == FINE:
        return ConnectionTrace(
            WAITING, f"{source} may reach {target}: no connection was tried", steps
        )
    return replace(path, steps=steps)


def _summarize_trace(source: str, target: str, steps: Sequence[Step]) -> str:
    lost = sum(step.share for step in steps if step.state == BROKEN)
    if lost > 0.999_999:  # the rules' probabilities are rounded
        return f"{source} does not reach {target}"
    if any(step.state == BROKEN for step in steps):
        return f"{min(max(lost, 0.01), 0.99):.0%} of the connections from {source} to {target} fail"
    if any(step.state == WAITING for step in steps):
        return f"{source} may reach {target}: not every step can be checked"
    return f"{source} reaches {target}"


def _resolve_pod(ref: Ref, reader: CachedReader) -> Pod:
    if ref.kind != POD and ref.kind not in _WORKLOADS:
        raise ConfigError(f"{ref} is neither a pod nor a workload")
    found = reader.get_object(ref.kind, Pod if ref.kind == POD else Meta, ref.name, ref.namespace)
    if isinstance(found, Pod):
        return found
    if not isinstance(found, Meta):
        raise NotFoundError(f'{ref.kind.qualified} "{ref.name}" not found')
    pods = pods_of_workload(ref.kind, found.metadata, reader)
    if not pods:
        raise NotFoundError(f"{ref} has no pods; ask for {ref} itself to learn why")
    return min(pods, key=lambda pod: (pod.metadata.deleting, not pod.ready, pod.finished))


def _steps_or_forbidden(stage: str, find: Callable[[], Sequence[Step]]) -> Sequence[Step]:
    try:
        return find()
    except ForbiddenError as error:
        return [Step(stage, WAITING, "Forbidden", f"not checked: {format_refusal(error)}")]


class _ConnectionTracer:
    """Traces a connection from one client pod, step by step.

    The port and protocol become definite once the target is known.
    """

    def __init__(
        self, reader: CachedReader, pod: Pod, port: int | str, protocol: str, request: TracedRequest
    ) -> None:
        self._reader = reader
        self._pod = pod
        self._port = port
        self._protocol = protocol
        self._request = request
        self._service: Service | None = None
        self._read = make_hook_reader(reader)
        self._arrivals = load_addon_hooks("arrive")
        self.host = ""
        """The name or address that the client's program would connect to."""
        self.other_ports: list[int] = []
        """The target's ports that would have fitted the question too."""

    def attempt_real_connection(self) -> Step:
        """Try a real connection to the host and port that the method `to` has resolved."""
        if isinstance(self._port, str):
            return Step(
                connect_attempt.STAGE,
                WAITING,
                "NotTried",
                "not tried: give a port, as in TARGET:80",
            )
        return connect_attempt.attempt_connection(
            self._pod, self.host, self._port, self._protocol or "TCP", self._reader
        )

    def trace_to(self, target: Ref | str) -> Iterator[Step]:
        """Yield the steps of a connection from the client's pod to `target`."""
        pod = self._pod
        client = ConnectionEnd(address_of(pod), pod)
        if not client.address:
            yield self._no_address_step("client", pod)
            return
        text = f"{client} has the address {client.address} on node {client.node}"
        yield Step("client", FINE, "Running", text, objects=client.refs, node=client.node)
        try:
            if isinstance(target, Ref) and target.kind != SERVICE:
                yield from self._trace_to_pod(_resolve_pod(target, self._reader))
            elif isinstance(target, Ref):
                name = f"{target.name}.{target.namespace}.svc.{DOMAIN}"
                yield from self._trace_to_name(name, client, any_spelling=True)
            elif address := parse_address(target):
                self.host = str(address)
                yield from self._trace_to_addresses([self.host])
            else:
                yield from self._trace_to_name(target.lower(), client)
        except ForbiddenError as error:
            yield Step("service", WAITING, "Forbidden", f"not checked: {format_refusal(error)}")

    def _no_address_step(self, stage: str, pod: Pod) -> Step:
        cause = root_cause(explain_pod(pod, self._reader))
        text = f"pod/{pod.metadata.name} has no address: {cause.kubectl_name} {cause.cause}"
        return Step(stage, BROKEN, "NoAddress", text, cause.helps, (cause.about,))

    def _trace_to_pod(self, pod: Pod) -> Iterator[Step]:
        address = address_of(pod, address_of(self._pod))
        if not address:
            yield self._no_address_step("port", pod)
            return
        ports = [
            ServicePort(port=p.container_port, name=p.name, protocol=p.protocol) for p in pod.ports
        ]
        self._choose_port(ports)
        self.host = address
        yield from self._trace_after_dns(
            [Destination(address, self._port_number, 1.0)], ConnectionEnd(address, pod)
        )

    def _trace_to_name(
        self, name: str, client: ConnectionEnd, *, any_spelling: bool = False
    ) -> Iterator[Step]:
        self.host = f"{name}." if name.endswith(DOMAIN) else name
        found = resolve_host(name, client, self._pod, self._reader)
        yield replace(found.step, node=client.node)
        if any_spelling:
            yield from host_alias_overrides(found, self._pod, self._reader)
        self._service = found.service
        if found.addresses:
            yield from self._trace_to_addresses(found.addresses)

    def _trace_to_addresses(self, addresses: Sequence[str]) -> Iterator[Step]:
        self._service = service = self._service or self._find_service_by_ip(addresses[0])
        self._choose_port(service.spec.ports if service else ())
        share = 1 / len(addresses)
        yield from self._trace_after_dns(
            [Destination(each, self._port_number, share) for each in addresses]
        )

    def _choose_port(self, ports: Sequence[ServicePort]) -> None:
        fitting = [
            p
            for p in ports
            if self._port in ("", p.port, p.name) and self._protocol in ("", p.protocol)
        ]
        if fitting:
            chosen = min(fitting, key=lambda p: p.protocol != "TCP")
            self._port = chosen.port
            self._protocol = chosen.protocol
            self.other_ports = [p.port for p in fitting if p.port != chosen.port]
        self._protocol = self._protocol or "TCP"

    @property
    def _port_number(self) -> int:
        if isinstance(self._port, str):
            what = f"no port named {self._port!r}" if self._port else "no known port"
            raise ConfigError(f"the target has {what}: give a number, as in TARGET:80")
        return self._port

    def _find_service_by_ip(self, address: str) -> Service | None:
        for namespace in (self._pod.metadata.namespace, ""):
            with suppress(ForbiddenError):
                for service in self._reader.index_by(SERVICE, Service, namespace, _cluster_ips).get(
                    address, ()
                ):
                    return service
        return None

    def _pod_json(self, pod: Pod) -> Json:
        return self._reader.get_json(POD, pod.metadata.name, pod.metadata.namespace) or {}

    def _build_connection(self) -> Connection:
        meta = self._service.metadata if self._service else None
        request = self._request
        service = self._reader.get_json(SERVICE, meta.name, meta.namespace) if meta else None
        return Connection(
            self._pod_json(self._pod),
            service,
            self._port_number,
            self._protocol,
            request.method,
            request.path,
            request.headers,
        )

    def _trace_after_dns(
        self, named: Sequence[Destination], known: ConnectionEnd | None = None
    ) -> Iterator[Step]:
        """Yield the trace steps after DNS: add-ons such as the sidecar, Service, each endpoint."""
        destinations = named
        connection = self._build_connection()
        for name, leave in load_addon_hooks("leave").items():
            try:
                route = leave(connection, self._read)
            except ForbiddenError as error:
                yield Step(name, WAITING, "Forbidden", f"not checked: {format_refusal(error)}")
                continue
            if route is not None:
                yield from route.steps
                if any(step.state == BROKEN for step in route.steps):
                    return
                destinations = route.destinations or destinations
        ends: list[Destination] = []
        for each in destinations:
            service = (
                self._service if destinations is named else self._find_service_by_ip(each.address)
            )
            if service is not None and each.address in _cluster_ips(service):
                step, endpoints = self._trace_service_rules(service, each)
                lane = join_host_port(each.address, each.port) if len(destinations) > 1 else ""
                yield replace(step, share=each.share, endpoint=lane if step.state == BROKEN else "")
                ends += endpoints
            elif known is None and (
                refusal := source_ranges.refusal_step(self._pod, each, self._protocol, self._reader)
            ):
                yield refusal
            else:
                ends.append(each)
        yield from self._trace_endpoints(ends, connection, known)

    def _trace_service_rules(
        self, service: Service, to: Destination
    ) -> tuple[Step, list[Destination]]:
        """Trace a packet through the Service's iptables rules on the client's node.

        Return the step, and the endpoints that the packet may be sent to.
        """
        reader = self._reader
        node = self._pod.spec.node_name
        ref = Ref.of(SERVICE, service.metadata)
        source = address_of(self._pod, to.address)
        family = family_of(to.address)
        if family_of(source) != family:
            text = f"the pod has no {family} address, and {ref} has {to.address}"
            return Step("service", BROKEN, "NoAddress", text, "compare its ipFamilies", (ref,)), []
        host = reader.get_if_permitted(NODE, Meta, node)
        zone = host.metadata.labels.get(_ZONE, "") if host else ""
        found = build_service_ports(
            service, slices_of(service, reader), node=node, zone=zone, family=family
        )
        left_out = overlay.left_out_ranges(node, ip_address(to.address).version, reader)
        found = [without_left_out(portal, left_out) for portal in found]
        network = overlay.read_network_config(reader)
        ranges = [str(each.cidr) for each in network.ranges] if network else []
        pods = next((each for each in ranges if family_of(each) == family), "")
        rules = render(found, RuleSettings(pods, service_cidr=to.address))
        tracer = IptablesTracer(rules, frozenset([source] if self._pod.spec.host_network else []))
        ways = list(
            tracer.trace_branches(Packet(source, to.address, to.port, self._protocol.lower()))
        )
        step = partial(Step, "service", objects=(ref,), rules=ways[0].rules, node=node)
        asked = join_host_port(to.address, to.port)
        if ways[0].verdict == "drop":
            text = (
                f"{ref} has internalTrafficPolicy Local and no endpoint on node {node}, which "
                "drops the packet"
            )
            return step(
                BROKEN,
                "NoLocalEndpoints",
                text,
                "run one of its pods on every node, or set the policy to Cluster",
            ), []
        if ways[0].verdict == "reject":
            cause = root_cause(explain_service(service, reader))
            ready_elsewhere = any(each.cluster for each in found)
            text = f"{asked} is refused"
            text += (
                f": {cause.kubectl_name} {cause.cause}"
                if not ready_elsewhere
                else ", because this port has no endpoints"
            )
            return step(
                BROKEN,
                "NoEndpoints",
                text,
                cause.helps,
                objects=tuple({ref: 0, cause.about: 0}),
                fix=cause.fix,
            ), []
        if ways[0].packet.destination == to.address:
            ports = ", ".join(f"{p.port}/{p.protocol}" for p in service.spec.ports)
            helps = (
                "connect to one of its ports; targetPort and nodePort do not answer on the cluster "
                "IP"
            )
            return step(
                BROKEN,
                "PortNotFound",
                f"{ref} has no port {to.port}/{self._protocol}, only {ports}",
                helps,
            ), []
        ends = [Destination(w.packet.destination, w.packet.port, w.chance * to.share) for w in ways]
        which = (
            join_host_port(ends[0].address, ends[0].port)
            if len(ends) == 1
            else f"one of {len(ends)} endpoints"
        )
        return step(FINE, "Translated", f"node {node} translates {asked} to {which}"), ends

    def _trace_endpoints(
        self, ends: Sequence[Destination], connection: Connection, known: ConnectionEnd | None
    ) -> Iterator[Step]:
        near = self._service or self._pod
        if len(ends) > MAX_BRANCHES:
            with suppress(ForbiddenError):
                self._reader.list_raw(NODE)  # one request instead of one for each node
        alike: dict[object, list[tuple[Destination, list[Step]]]] = defaultdict(list)
        for to in ends:
            server = known if known and known.address == to.address else None
            server = server or find_connection_end(
                to.address, to.port, (near.metadata.namespace, ""), self._reader
            )
            steps = list(self._trace_endpoint(server, to.port, connection))
            outcome = [(s.stage, s.reason) for s in steps if s.state != FINE]
            alike[str(outcome) if len(ends) > MAX_BRANCHES else (to.address, to.port)].append(
                (to, steps)
            )
        for (first, steps), *others in alike.values():
            lane = join_host_port(first.address, first.port)
            if others:
                lane += f" and {len(others)} more"
            share = first.share + sum(other.share for other, _ in others)
            yield from (replace(step, endpoint=lane, share=share) for step in steps)

    def _trace_endpoint(
        self, server: ConnectionEnd, port: int, connection: Connection
    ) -> Iterator[Step]:
        reader = self._reader
        pod = self._pod
        client = ConnectionEnd(address_of(pod, server.address), pod)
        if (
            server.pod is None
            and self._service
            and cluster_link.is_link_gateway(self._service, server, reader)
        ):
            yield from cluster_link.trace_cluster_link(
                client, server.address, port, self._protocol, reader
            )
            return

        def policy_steps(direction: str) -> list[Step]:
            seen = client
            if pod.spec.host_network and server.node not in ("", client.node):
                seen = ConnectionEnd(
                    overlay.tunnel_address(client.node, server.address, reader) or client.address,
                    pod,
                )
            if direction == EGRESS and (
                fenced := network_policy.check_fence(client, server, self._protocol, port, reader)
            ):
                return fenced
            return [
                network_policy.check_network_policies(
                    direction, seen, server, self._protocol, port, reader
                )
            ]

        stages: list[tuple[str, Callable[[], Sequence[Step]]]] = [
            ("egress", partial(policy_steps, EGRESS))
        ]
        if server.pod is None:
            stages.append(("port", lambda: [self._unknown_address_step(server.address)]))
        else:
            there = server.pod
            if not there.spec.host_network:
                stages.append(
                    (
                        "overlay",
                        lambda: [
                            overlay.trace_overlay_hop(
                                client.node, server.node, server.address, reader
                            )
                        ],
                    )
                )
            stages.append(("ingress", partial(policy_steps, INGRESS)))
            if self._arrivals:
                arriving = replace(connection, server=self._pod_json(there), server_port=port)
                stages += [
                    (name, partial(arrive, arriving, self._read))
                    for name, arrive in self._arrivals.items()
                ]
            stages.append(("port", lambda: [self._port_step(there, port)]))
        for stage, find in stages:
            steps = _steps_or_forbidden(stage, find)
            yield from steps
            if any(step.state == BROKEN for step in steps):
                return

    def _unknown_address_step(self, address: str) -> Step:
        text = f"{address} does not belong to a pod that you may list; the trace stops here"
        return Step("port", WAITING, "OutsideCluster", text)

    def _port_step(self, pod: Pod, port: int) -> Step:
        ref = Ref.of(POD, pod.metadata)
        asked = f"{port}/{self._protocol}"
        step = partial(Step, "port", objects=(ref,), node=pod.spec.node_name)
        if not any(each.state.running for each in pod.status.container_statuses):
            cause = root_cause(explain_pod(pod, self._reader))
            return step(BROKEN, cause.reason, f"{cause.kubectl_name} {cause.cause}", cause.helps)
        translated = self._service is not None and self._service.spec.cluster_ip != "None"
        field = "targetPort" if translated else "the port that the client uses"
        headless = "connect to the pod's port: a headless Service translates no ports"
        found = sockets.sockets_of(pod, self._reader)
        if not isinstance(found, UnavailableEvidence):
            deaf = sockets.explain_not_listening(
                pod, port, self._protocol, field, found, self._reader
            )
            if deaf is None:
                return step(FINE, "Delivered", f"{ref} gets the connection, and listens on {asked}")
            state: State = WAITING if deaf.state == HINT else BROKEN
            told = (
                explain_service(self._service, self._reader)
                if translated and self._service
                else None
            )
            helps = str(deaf.remedy.text)
            facts = told.facts if told and told.reason == "NotListening" else {}
            is_same = facts.get("target") == asked and not facts.get("is_stray")
            same = told.fix if told and is_same else None
            return step(state, "NotListening", f"{ref} {deaf.text}", helps, fix=same)
        if lacks_port(pod, port, self._protocol, self._reader):
            helps = (
                f"correct {field}, or declare the port in the container if the program listens "
                "there"
            )
            text = f"{ref} declares {format_declared_ports(pod)}, but not {asked}"
            return step(
                WAITING,
                "PortNotDeclared",
                text,
                helps if translated or not self._service else headless,
            )
        return step(
            FINE, "Delivered", f"{ref} gets the connection on {asked}, if its program listens there"
        )


def _cluster_ips(service: Service) -> Sequence[str]:
    return service.spec.cluster_ips or [service.spec.cluster_ip]
