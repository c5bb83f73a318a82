"""An Ingress is changed under load: the controller with a real HAProxy, on loopback with a fake API.

Each change is seen to be served before the next is made. The clients never retry.
"""

import argparse
import sys
from pathlib import Path

import uvloop
from _report import Report

from support.network.ingress_rig import change_under_load, ingress_rig

OFFERED_PER_S = 520


async def measure(report: Report, changes: int, others: int) -> None:
    async with ingress_rig() as rig:
        paths = [
            {"pathType": "Prefix", "backend": {"service": {"name": "c", "port": {"number": 80}}}}
        ]
        for n in range(others):
            rule = {"host": f"site-{n}.example", "http": {"paths": paths}}
            await rig.put("Ingress", f"site-{n}", spec={"rules": [rule]})
        async with rig.running():
            outcomes, took_s = await change_under_load(rig, changes, OFFERED_PER_S)
    print(dict(outcomes))
    failed = outcomes.total() - outcomes["a"] - outcomes["b"]
    report.add(f"requests, of {OFFERED_PER_S} offered", outcomes.total() / took_s, "/s")
    report.add(f"failed during {changes} changes", failed, "requests", "<= 0")
    report.add(f"a change until it is served, {others} other Ingresses", took_s / changes, "s")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--json", type=Path)
    parser.add_argument("--changes", type=int, default=100)
    parser.add_argument("--others", type=int, default=100)
    options = parser.parse_args()
    report = Report("ingress")
    uvloop.run(measure(report, options.changes, options.others))
    return report.finish(options.json)


if __name__ == "__main__":
    sys.exit(main())
