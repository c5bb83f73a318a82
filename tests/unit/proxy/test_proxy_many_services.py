"""What iptables mode reads and writes when it has many Services."""

from unittest.mock import AsyncMock

import pytest

from support.network.fakes import FakeIptables
from support.virtual_loop import run
from wherry.host.iptables import ensure_chains
from wherry.host.ruleset import Chain, Jump, RuleSet
from wherry.proxy.config import RuleSettings
from wherry.proxy.iptables import proxier as module
from wherry.proxy.iptables.base_rules import SERVICES
from wherry.proxy.iptables.proxier import IptablesProxier
from wherry.proxy.iptables.render import chain_name
from wherry.proxy.service_port import ServiceBackend, ServicePortal

FACTS = RuleSettings("10.244.0.0/16")
PORTALS = [
    ServicePortal(
        f"default/s{n}", "tcp", f"10.96.1.{n}", 80, cluster=(ServiceBackend("10.244.1.2", 80),)
    )
    for n in range(6)
]


@pytest.fixture
def iptables(monkeypatch: pytest.MonkeyPatch) -> FakeIptables:
    monkeypatch.setattr(module, "MANY_PORTS", 3)
    monkeypatch.setattr(module, "SAMPLED_PORTS", 2)
    fake = FakeIptables()
    monkeypatch.setattr(fake, "save", AsyncMock(wraps=fake.save))
    return fake


def test_a_new_service_is_one_inserted_rule_and_no_drift(iptables: FakeIptables) -> None:
    proxier = IptablesProxier(iptables)
    run(proxier.sync(PORTALS[:-1], FACTS))
    iptables.inputs.clear()
    run(proxier.sync(PORTALS, FACTS))
    run(proxier.sync(PORTALS, FACTS))
    assert iptables.save.await_count == 1
    run(IptablesProxier(iptables).sync(PORTALS, FACTS))
    (line,) = (x for x in "".join(iptables.inputs).splitlines() if SERVICES.name in x)
    assert line.startswith("-I KUBE-SERVICES -d 10.96.1.5/32")
    run(proxier.sync(PORTALS[:-1], FACTS))
    assert "10.96.1.5" not in str(iptables.chains)


@pytest.mark.parametrize(
    ("chain", "resyncs"),
    [("PREROUTING", 1), (SERVICES.name, 1), (chain_name("KUBE-SVC", *PORTALS[-1].key), 3)],
)
def test_sampled_resyncs_repair_drift_in_any_chain(
    iptables: FakeIptables, chain: str, resyncs: int
) -> None:
    proxier = IptablesProxier(iptables)
    run(proxier.sync(PORTALS, FACTS))
    wanted = run(iptables.save())
    for _ in range(2):
        del iptables.chains[Chain("nat", chain)][0]
        for _ in range(resyncs):
            run(proxier.sync(PORTALS, FACTS))
        assert run(iptables.save()) == wanted


def test_other_components_do_not_read_the_chains_of_services(iptables: FakeIptables) -> None:
    own = Chain("nat", "OWN")
    jump = Jump(Chain("nat", "OUTPUT"), "-j OWN")
    for rule in ("-j RETURN", "-j ACCEPT"):
        run(ensure_chains(iptables, RuleSet({own: (rule,)}, (jump,)), owned=("OWN",)))
        assert iptables.chains[own] == [rule]
    assert iptables.save.await_count == 1
    run(ensure_chains(iptables, RuleSet({}), owned=("OWN",)))
    assert iptables.chains == FakeIptables().chains
