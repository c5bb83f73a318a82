"""The lab's pool for Services of type LoadBalancer, which this machine reaches directly."""

import json

from lablib import components, ranges
from lablib.layout import Layout
from lablib.names import Role


def write_pool(layout: Layout) -> None:
    """Put the ConfigMap into the manifests of every master."""
    first, last = (ranges.address(layout.network, host) for host in ranges.LOAD_BALANCER_HOSTS)
    config_map = {
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": {"name": "wherry-load-balancer", "namespace": "kube-system"},
        "data": {"addresses": f"{first}-{last}"},
    }
    for master in layout.of(Role.MASTER):
        directory = components.machine(layout, master).manifests_directory
        directory.mkdir(parents=True, exist_ok=True)
        (directory / "load-balancer.json").write_text(json.dumps(config_map, indent=2))
