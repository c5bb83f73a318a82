"""The known differences of `scripts/compare proxy` and `dns`."""

import pytest

from comparelib.known import PATTERNS, Known


def known(name):
    return Known((PATTERNS.parent / name / "known.txt").read_text())


@pytest.mark.parametrize("name", ["proxy", "dns"])
def test_each_pattern_is_the_first_to_match_its_example(name):
    assert known(name).patterns_without_example() == []


@pytest.mark.parametrize("name", ["proxy", "dns"])
def test_each_known_difference_has_one_reason_in_the_manual(name):
    pages = ("docs/differences.md", "tests/compare.md")
    page = "".join((PATTERNS.parents[2] / each).read_text() for each in pages)
    assert [e.reason for e in known(name).entries if page.count(f"\n* {e.reason}") != 1] == []


@pytest.mark.parametrize(
    ("name", "line"),
    [
        (
            "proxy",
            "iptables UDP from pod to cluster IP: old flow (draining local pod): kept <> moved",
        ),
        (
            "proxy",
            "iptables TCP from pod to removed cluster IP: old flow (removed pod): kept <> dropped",
        ),
        (
            "proxy",
            (
                "iptables TCP from pod to forbidden load balancer: new flow: "
                "dropped <> ready local pod"
            ),
        ),
        ("proxy", "nftables TCP from pod to wrong port: new flow: refused <> dropped"),
        ("dns", "SRV of headless port: flag TC False <> True"),
        ("dns", "SRV of headless port: weights equal <> zero"),
        ("dns", "AAAA of ClusterIP Service: NOERROR empty <> NXDOMAIN empty"),
        ("dns", "A of outside name: NOERROR A <> REFUSED empty"),
    ],
)
def test_known_differences_do_not_match_serious_faults(name, line):
    assert known(name).pattern_of(line) is None
