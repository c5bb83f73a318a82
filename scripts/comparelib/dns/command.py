"""Send the same generated queries to CoreDNS and to `wherry dns`, and compare the replies.

Each round makes Services, asks, changes or deletes them, and asks the same again. The exit code is
1 if a difference is not a known one.
"""

import argparse
from pathlib import Path
from random import Random

from dnslib import RCODE

from comparelib.dns.generate import Query, other_names, random_query, random_service
from comparelib.dns.judge import differences
from comparelib.dns.name_servers import NameServer, NameServers
from comparelib.network.control_plane import control_plane
from comparelib.network.tally import Tally, add_common_flags

PATTERNS = Path(__file__).with_name("known.txt")
_QUERIES_OF_SERVICE = 25


def _best_reply(coredns: NameServer, query: Query) -> bytes:
    """CoreDNS picks an upstream server at random: ask until it has picked one that works."""
    reply = b""
    for _ in range(30 if query.subject == "outside name" else 1):
        reply = coredns.ask(query.pack(), tcp=query.tcp)
        if not reply or reply[3] & 0xF not in (RCODE.SERVFAIL, RCODE.REFUSED):
            break
    return reply


def _run_round(servers: NameServers, tally: Tally, number: int, rng: Random, pods: int) -> None:
    sizes = [*rng.choices(range(6), k=13), rng.randint(11, 60), rng.randint(60, 400), pods]
    before = []
    after = []
    for index, size in enumerate(sizes, 1):
        seed = rng.random()
        name = f"s{number}-{index}"
        old, new = (
            random_service(Random(seed), rng, name, index, min(size, pods))  # noqa: S311
            for _ in range(2)
        )
        before.append(old)
        after += rng.choice([[old], [new], [new], []])
    queries = [random_query(rng, e.names) for e in before for _ in range(_QUERIES_OF_SERVICE)]
    queries += [random_query(rng, other_names(rng)) for _ in range(100)]
    for stage, services in (("before", before), ("after", after)):
        servers.set_objects(each for service in services for each in service.objects)
        for query in queries:
            theirs = _best_reply(servers.theirs, query)
            ours = servers.ours.ask(query.pack(), tcp=query.tcp)
            tally.add(
                differences(query, theirs, ours), f"round {number}, {stage} the change", query
            )


def main() -> int:
    parser = argparse.ArgumentParser(prog="scripts/compare dns", description=__doc__)
    parser.add_argument("--queries", type=int, default=1000, help="default 1000, which is a round")
    add_common_flags(parser)
    options = parser.parse_args()
    tally = Tally(PATTERNS)
    number = options.start
    with control_plane(options.source) as plane:
        servers = NameServers(plane)
        while tally.compared < options.queries:
            rng = Random(f"{options.seed} {number}")  # noqa: S311
            _run_round(servers, tally, number, rng, options.pods)
            number += 1
    return tally.finish("queries")
