"""A short run of `scripts/compare proxy`."""

import pytest

from comparelib import servers
from support.network.compare import assert_only_known_differences
from support.programs import missing
from support.search import sized

pytestmark = pytest.mark.needs("nft", "conntrack")


def test_every_difference_from_kube_proxy_is_known():
    if servers.find("kube-proxy") is None:
        missing("kube-proxy", "run scripts/programs")
    probes = sized(500, release=10_000)
    pods = sized(20, release=1000)
    assert_only_known_differences("proxy", f"--probes={probes}", f"--pods={pods}", "--seed=1")
