"""One page of metrics for several processes."""

import asyncio

import pytest
from prometheus_client.parser import text_string_to_metric_families

from wherry.api.errors import ConfigError
from wherry.process.health import Health
from wherry.process.metrics_proxy import NeighbourFlags, with_neighbour_metrics


def page(**values):
    families = (f"# HELP {n} x\n# TYPE {n} gauge\n{n} {value}\n" for n, value in values.items())
    return "".join(families).encode()


def samples(text):
    families = text_string_to_metric_families(text)
    return [
        (one.name, *one.labels.values(), one.value) for each in families for one in each.samples
    ]


def test_merged_metrics_deduplicate_series_and_report_process_readiness(monkeypatch):
    monkeypatch.setattr("wherry.process.health.PROBE_S", 120)

    async def main():
        store = Health()
        dns = Health()
        store.pages["/metrics"] = lambda: (200, "", page(process_open_fds=2, own=2, etcd=2, both=2))
        dns.pages["/metrics"] = lambda: (200, "", page(both=3, coredns=3))
        dns.add_check("sockets", lambda: "none yet")
        async with await store.serve(0) as first, await dns.serve(0) as second:
            async with await Health().serve(0) as third:
                servers = {"store": first, "dns": second, "dead": third}
                ports = {name: each.sockets[0].getsockname()[1] for name, each in servers.items()}
            return await with_neighbour_metrics(page(own=1), ports)

    assert samples(asyncio.run(main()).decode()) == [
        *(("own", 1), ("etcd", 2), ("both", 2), ("coredns", 3)),
        *(("wherry_process_ready", name, name == "store") for name in ("store", "dns", "dead")),
    ]


@pytest.mark.parametrize("text", ["store", "=1", "a=0", "a=70000", 'a"b=1', "a=x"])
def test_metrics_of_flag_must_be_name_equals_port(text):
    with pytest.raises(ConfigError, match="expected NAME=PORT"):
        NeighbourFlags(metrics_of=(text,)).ports()
