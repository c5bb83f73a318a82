"""A short run of `scripts/compare dns`."""

from comparelib.dns.name_servers import COREDNS
from support.network.compare import assert_only_known_differences
from support.programs import missing
from support.search import sized


def test_every_difference_from_coredns_is_known():
    if not COREDNS.exists():
        missing("coredns", "run scripts/programs")
    queries = sized(1000, release=10_000)
    pods = sized(40, release=1000)
    assert_only_known_differences("dns", f"--queries={queries}", f"--pods={pods}", "--seed=1")
