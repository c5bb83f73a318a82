"""One page of metrics for several processes."""

import asyncio

import pytest
from prometheus_client.parser import text_string_to_metric_families

from wherry.api.errors import BadRequestError, ConfigError, ServiceUnavailableError
from wherry.http.message import QueryParameters
from wherry.process.health import Health
from wherry.process.metrics.proxy import MetricsProxy, NeighbourFlags


def page(**values):
    families = (f"# HELP {n} x\n# TYPE {n} gauge\n{n} {value}\n" for n, value in values.items())
    return "".join(families).encode()


def samples(text):
    families = text_string_to_metric_families(text)
    return [
        (one.name, *one.labels.values(), one.value) for each in families for one in each.samples
    ]


def scrape(query):
    """Ask the proxy of a machine with a store, a DNS that is not ready, and a dead process."""

    async def own():
        return page(own=1)

    async def main():
        store = Health()
        store.mark_started()
        dns = Health()
        of_store = page(process_open_fds=2, rest_client_x=2, own=2, etcd=2, both=2)
        store.pages["/metrics"] = lambda: (200, "", of_store)
        dns.pages["/metrics"] = lambda: (200, "", page(both=3, coredns=3))
        dns.add_check("sockets", lambda: "none yet")
        async with await store.serve(0) as first, await dns.serve(0) as second:
            async with await Health().serve(0) as third:
                servers = {"store": first, "dns": second, "dead": third}
                ports = {name: each.sockets[0].getsockname()[1] for name, each in servers.items()}
            return await MetricsProxy(ports).page(own, QueryParameters(query))

    return samples(asyncio.run(main()).decode())


@pytest.fixture(autouse=True)
def patient(monkeypatch):
    monkeypatch.setattr("wherry.process.metrics.proxy.ANSWER_S", 120)


READY = [("wherry_process_ready", name, name == "store") for name in ("store", "dns", "dead")]


def test_merged_metrics_deduplicate_series_and_report_process_readiness():
    assert scrape("") == [("own", 1), ("etcd", 2), ("both", 2), ("coredns", 3), *READY]


def test_processes_with_a_job_of_their_own_can_be_left_out():
    assert scrape("without=store,absent") == [("own", 1), ("both", 3), ("coredns", 3), *READY]


def test_the_page_of_one_process_is_whole_also_while_it_is_not_ready():
    assert ("process_open_fds", 2) in scrape("process=store")
    assert scrape("process=dns") == [("both", 3), ("coredns", 3)]


def test_the_scrape_of_a_dead_process_fails():
    with pytest.raises(ServiceUnavailableError, match="dead does not answer"):
        scrape("process=dead")


@pytest.mark.parametrize("process", ["etcd", "2379", "..%2Fstore.sock"])
def test_only_the_machines_own_processes_can_be_asked_for(process):
    with pytest.raises(BadRequestError, match="the processes are: store, dns, dead"):
        scrape(f"process={process}")


@pytest.mark.parametrize("text", ["store", "=1", "a=0", "a=70000", 'a"b=1', "a=x"])
def test_metrics_of_flag_must_be_name_equals_port(text):
    with pytest.raises(ConfigError, match="expected NAME=PORT"):
        NeighbourFlags(metrics_of=(text,)).ports()
