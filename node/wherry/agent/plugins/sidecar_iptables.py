"""The iptables rules in a pod's network namespace that lead its TCP through the sidecar. Pure.

    from                       to                   goes to
    outside                    any port             Envoy's inbound listener
    Envoy, as 127.0.0.6        the pod's address    the application
    Envoy                      the pod's address    the inbound listener: a call of its own Service
    Envoy                      elsewhere            out
    the application, a probe   localhost, the pod   the application
    the application            elsewhere            Envoy's outbound listener

No sender outside the pod is exempt. The node is not either, because traffic to node ports has the
node's address; the agent makes the sockets of probes inside the namespace instead.
"""

import re
from collections.abc import Iterator, Mapping
from ipaddress import ip_network
from typing import Final

from wherry.api import mesh

SOURCES: Final = {4: "127.0.0.6", 6: "::6"}
"""The address from which Envoy connects to the application, by IP version."""
_LOOPBACK: Final = {4: "127.0.0.0/8", 6: "::1/128"}
_EXCLUDED_PORTS: Final = "traffic.sidecar.istio.io/excludeOutboundPorts"
_EXCLUDED_RANGES: Final = "traffic.sidecar.istio.io/excludeOutboundIPRanges"


def render(annotations: Mapping[str, str], version: int) -> str:
    """Return the `nat` table that redirects a pod's TCP to its sidecar.

    The text is for `iptables-restore`, or with IP `version` 6 for `ip6tables-restore`.

    Raises:
        ValueError: an annotation is no list of ports or of address ranges.
    """
    envoy = f"-m owner --uid-owner {mesh.SIDECAR_UID}"
    inbound = f"-p tcp -j REDIRECT --to-ports {mesh.INBOUND_PORT}"
    arriving = [
        f"-p tcp --dport {port} -j RETURN" for port in (mesh.HEALTH_PORT, mesh.METRICS_PORT)
    ]
    own = [
        f"-o lo -s {SOURCES[version]} -j RETURN",
        f"-o lo ! -d {_LOOPBACK[version]} {envoy} {inbound}",
    ]
    leaving = [
        f"{envoy} -j RETURN",
        "-o lo -j RETURN",
        *(f"{match} -j RETURN" for match in _exclusion_rules(annotations, version)),
        f"-p tcp -j REDIRECT --to-ports {mesh.OUTBOUND_PORT}",
    ]
    rules = [f"-A OUTPUT {rule}" for rule in leaving]
    if mesh.takes_inbound(annotations):
        rules[:0] = [f"-A OUTPUT {rule}" for rule in own]
        rules[:0] = [f"-A PREROUTING {rule}" for rule in (*arriving, inbound)]
    return "\n".join(["*nat", *rules, "COMMIT", ""])


def _exclusion_rules(annotations: Mapping[str, str], version: int) -> Iterator[str]:
    for port in _split_annotation(annotations, _EXCLUDED_PORTS):
        if not re.fullmatch("[0-9]{1,5}", port) or not 0 < int(port) < 65536:
            raise ValueError(f"{_EXCLUDED_PORTS}: {port!r} is not a port")
        yield f"-p tcp --dport {int(port)}"
    for text in _split_annotation(annotations, _EXCLUDED_RANGES):
        try:
            if "%" in text:  # Python takes any text as the zone of an IPv6 address
                raise ValueError(text)  # noqa: TRY301
            network = ip_network(text, strict=False)
        except ValueError:
            raise ValueError(f"{_EXCLUDED_RANGES}: {text!r} is not an address range") from None
        if network.version == version:
            yield f"-d {network}"


def _split_annotation(annotations: Mapping[str, str], key: str) -> list[str]:
    return [item for part in annotations.get(key, "").split(",") if (item := part.strip())]
