"""In which order children are stopped, and how often they are asked whether they serve."""

from wherry.process.supervisor import ChildSpec, probe_delay_s, stop_order


def test_shutdown_stops_clients_then_the_api_server_then_the_store() -> None:
    def child(name: str, after: tuple[str, ...] = (), uses: tuple[str, ...] = ()) -> ChildSpec:
        return ChildSpec(name, [], None, after=after, uses=uses)

    children = [
        child("store"),
        child("apiserver", uses=("store",)),
        child("scheduler", after=("apiserver",)),
        child("agent", after=("apiserver",)),
        child("alone"),
    ]
    found = [set(names) for names in stop_order(children)]
    assert found == [{"scheduler", "agent", "alone"}, {"apiserver"}, {"store"}]


def asked(until_s: float) -> int:
    count = 0
    now_s = 0.0
    while now_s < until_s:
        now_s += probe_delay_s(now_s)
        count += 1
    return count


def test_readiness_probing_backs_off_during_a_slow_start() -> None:
    assert max(probe_delay_s(s / 10) for s in range(20)) < 0.2
    assert asked(2) <= 30
    assert asked(60) <= 120
