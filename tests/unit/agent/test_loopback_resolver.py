"""Pods that inherit the node's resolv.conf, where that names only a loopback address."""

from typing import Any

import pytest

from support.objects.agent import pod
from wherry.agent.pod.runtime_config import NodePodSettings, dns_settings
from wherry.agent.runtime.config import DnsSettings

DEFAULT = {"dnsPolicy": "Default"}


@pytest.mark.parametrize(
    ("spec", "of_node", "of_pod"),
    [
        (DEFAULT, ("127.0.0.11",), ("10.96.0.10",)),
        (DEFAULT, ("::1", "127.0.0.1"), ("10.96.0.10",)),
        (DEFAULT, ("192.168.1.1",), ("192.168.1.1",)),
        (DEFAULT | {"hostNetwork": True}, ("127.0.0.11",), ("127.0.0.11",)),
        ({"hostNetwork": True}, ("127.0.0.11",), ("127.0.0.11",)),
    ],
)
def test_pod_gets_a_reachable_dns_server_instead_of_the_nodes_loopback(
    spec: dict[str, Any], of_node: tuple[str, ...], of_pod: tuple[str, ...]
) -> None:
    settings = NodePodSettings(
        "/logs", cluster_dns=("10.96.0.10",), host_dns=DnsSettings(of_node, ("lan",))
    )
    assert dns_settings(pod(spec), settings) == DnsSettings(of_pod, ("lan",))
