"""Wherry beside etcd, the kubelet and kube-proxy, on slow links and slow disks. Needs root.

Both sides run at the same time, each on links of its own. Wherever Kubernetes' program succeeds,
Wherry must, in at most twice its time plus 2 s: each ratio is Wherry's time over that allowance.
"""

import argparse
import sys
from pathlib import Path

from _report import Report
from links import nodes, stores

PARTS = {"stores": stores.measure, "nodes": nodes.measure}


def main() -> int:
    parser = argparse.ArgumentParser(prog="scripts/bench links", description=__doc__)
    parser.add_argument("--json", type=Path)
    parser.add_argument("--only", choices=PARTS, help="one of the two parts")
    flags = parser.parse_args()
    report = Report("links")
    for name, measure in PARTS.items():
        if flags.only in (None, name):
            measure(report)
    return report.finish(flags.json)


if __name__ == "__main__":
    sys.exit(main())
