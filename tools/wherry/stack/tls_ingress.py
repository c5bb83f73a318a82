"""Gives a Compose service an Ingress with TLS for the label `wherry.io/https`. Pure.

The label's value is `HOST[,HOST][:PORT]`. Labels for Traefik or Caddy may ask for a login. The
Ingress would lack it, so such a service is refused.
"""

import re
from typing import Final

from wherry.addons.ingress.protection.keys import IGNORE, protecting_keys
from wherry.api.objects.acme import ISSUER_ANNOTATION
from wherry.stack.model import ComposeMapping, Stack
from wherry.stack.names import object_name
from wherry.stack.network import service_selector

LABEL: Final = "wherry.io/https"
_ISSUER: Final = "letsencrypt"
_PART: Final = r"[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?"
_HOST: Final = re.compile(rf"(\*\.)?({_PART}\.)+[a-z]([-a-z0-9]{{0,61}}[a-z0-9])?")


def add_ingress(service: ComposeMapping, name: str, host_service: str, stack: Stack) -> None:
    """Add an Ingress and a Service to `stack` if a Compose service has the label `wherry.io/https`.

    The Service selects the pod of `host_service`, in which the service runs.
    """
    if LABEL not in (service.values.get("labels") or {}):
        return
    labels = service.child("labels")
    names, colon, number = str(labels.consume(LABEL, "")).strip().partition(":")
    hosts = list(dict.fromkeys(each.strip().lower() for each in names.split(",")))
    issuer = labels.consume(ISSUER_ANNOTATION) or _ISSUER
    ports = {number} if colon else _tcp_ports(service) or {"80"}
    port = min(ports)
    _refuse_protections(service, labels)
    if not all(map(_HOST.fullmatch, hosts)) or not re.fullmatch("[1-9][0-9]{0,4}", port):
        labels.add_refusal(LABEL, "write HOST or HOST:PORT, such as photos.example.com:8080")
    elif len(ports) > 1:
        labels.add_refusal(LABEL, f"the service has several ports; name one, as in {names}:{port}")
    else:
        made = f"{object_name(name)}-https"
        web = {"name": "http", "port": 80, "targetPort": int(port), "protocol": "TCP"}
        spec = {
            "clusterIP": "None",
            "selector": service_selector(stack, host_service),
            "ports": [web],
        }
        stack.add("v1", "Service", made, spec=spec)
        backend = {"service": {"name": made, "port": {"name": "http"}}}
        http = {"paths": [{"path": "/", "pathType": "Prefix", "backend": backend}]}
        rules = [{"host": host, "http": http} for host in hosts]
        tls = [{"hosts": hosts, "secretName": made}]
        stack.add("networking.k8s.io/v1", "Ingress", made, spec={"rules": rules, "tls": tls})
        stack.objects["Ingress", made]["metadata"]["annotations"] = {ISSUER_ANNOTATION: issuer}
        labels.add_note(
            LABEL,
            f"https://{hosts[0]} routes to port {port} once ClusterIssuer {issuer} has issued "
            f"its certificate; see 'wherry why -n {stack.name} ingress/{made}'",
        )


def _refuse_protections(service: ComposeMapping, labels: ComposeMapping) -> None:
    ignored = {IGNORE: str(labels.consume(IGNORE, ""))}
    for_swarm = (service.values.get("deploy") or {}).get("labels") or {}
    for path, given in (("labels", labels.values), ("deploy.labels", for_swarm)):
        for key in protecting_keys({key: str(text or "") for key, text in given.items()} | ignored):
            service.add_refusal(
                f"{path}.{key}",
                f"{LABEL} would publish the service without this protection; write an Ingress "
                f"that has it (see 'wherry docs ingress'), or list the key in the label {IGNORE}",
            )


def _tcp_ports(service: ComposeMapping) -> set[str]:
    given = [
        f"{it['target']}/{it.get('protocol', 'tcp')}" for it in service.values.get("ports", ())
    ]
    given += map(str, service.values.get("expose", ()))
    return {each.removesuffix("/tcp") for each in given if not each.endswith(("/udp", "/sctp"))}
