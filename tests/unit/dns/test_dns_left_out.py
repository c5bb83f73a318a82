"""A prepared reply does not outlive the news that a peer is silent."""

from random import Random

from dnslib import DNSRecord

from support.virtual_loop import VirtualClock, run
from wherry.dns.answer import ClusterDomain
from wherry.dns.resolver import Resolver
from wherry.dns.zone import EndpointRecord, ServiceRecord
from wherry.host.left_out import LeftOutRanges


def test_answers_follow_the_silent_peers():
    async def addresses(resolver):
        query = DNSRecord.question("db.ns.svc.cluster.local").pack()
        reply = await resolver.handle(bytes(query), tcp=False)
        return {str(each.rdata) for each in DNSRecord.parse(reply).rr}

    async def main():
        domain = ClusterDomain(("cluster", "local"))
        resolver = Resolver(domain, None, None, clock=VirtualClock(), rng=Random(1))
        endpoints = (EndpointRecord("10.244.1.3", "a"), EndpointRecord("10.244.2.3", "b"))
        resolver.load([ServiceRecord("ns", "db", endpoints=endpoints)])
        assert await addresses(resolver) == {"10.244.1.3", "10.244.2.3"}
        resolver.leave_out(LeftOutRanges(["10.244.2.0/24"]))
        assert await addresses(resolver) == {"10.244.1.3"}
        resolver.leave_out(LeftOutRanges())
        assert await addresses(resolver) == {"10.244.1.3", "10.244.2.3"}

    run(main())
