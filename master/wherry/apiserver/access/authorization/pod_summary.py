"""What a node's proxy learns of the cluster's pods: enough for NetworkPolicies, and no more. Pure.

Every node has a proxy, which follows all pods. Their variables, commands, arguments and probes may
hold passwords, and so may annotations such as the last applied configuration. The types below
therefore list what is sent, so that a new field of a Pod is left out too.
"""

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

import msgspec

from wherry.api import kinds
from wherry.api.exchange import EventType, WatchEvent
from wherry.apiserver.verbs import ApiRequest, User
from wherry.pki.node_subjects import HELPERS

_PROXY: Final = HELPERS["proxy"].user


class _Summary(msgspec.Struct, rename="camel", omit_defaults=True):
    pass


class _Metadata(_Summary):
    name: str = ""
    namespace: str = ""
    uid: str = ""
    resource_version: str = ""
    creation_timestamp: str | None = None
    deletion_timestamp: str | None = None
    labels: dict[str, str] | None = None


class _Port(_Summary):
    name: str = ""
    container_port: int = 0
    host_port: int = 0
    protocol: str = ""


class _Container(_Summary):
    name: str = ""
    ports: list[_Port] | None = None


class _Spec(_Summary):
    node_name: str = ""
    host_network: bool = False
    containers: list[_Container] | None = None
    init_containers: list[_Container] | None = None


class _Status(_Summary):
    phase: str = ""
    pod_ip: str = msgspec.field(name="podIP", default="")
    pod_ips: list[dict[str, str]] | None = msgspec.field(name="podIPs", default=None)


class _Pod(_Summary):
    api_version: str = ""
    kind: str = ""
    metadata: _Metadata | None = None
    spec: _Spec | None = None
    status: _Status | None = None


_decode: Final = msgspec.json.Decoder(_Pod).decode


def gets_summaries(user: User) -> bool:
    """Tell whether `user` gets only summaries of pods, whatever its roles allow."""
    return user.name == _PROXY


def is_summarized(request: ApiRequest) -> bool:
    """Tell whether the pods that `request` reads must be summarized."""
    return gets_summaries(request.user) and request.resource.kind == kinds.POD


def summarize(pod: bytes) -> bytes:
    """Return the summary of a pod, both as JSON."""
    return msgspec.json.encode(_decode(pod))


def summarize_events(events: Sequence[WatchEvent]) -> list[WatchEvent]:
    """Return watch events with summaries for their pods."""
    return [
        each if each.type is EventType.BOOKMARK else replace(each, object=summarize(each.object))
        for each in events
    ]
