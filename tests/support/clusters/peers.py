"""What the overlays of a lab say about their peers."""

import re

from lablib import state
from support.clusters.lab import Lab
from wherry.machine.process_plan import PORTS

_GET = "import sys, urllib.request; print(urllib.request.urlopen(sys.argv[1]).read().decode())"


def overlay_page(lab: Lab, node: str, path: str) -> str:
    url = f"http://127.0.0.1:{PORTS['overlay-health']}{path}"
    return lab("exec", node, "--", "python3", "-c", _GET, url)


def left_out_metric(lab: Lab, node: str) -> dict[str, bool]:
    """Return for each peer that has answered `node` whether it is left out."""
    series = r'^wherry_peer_left_out\{peer="([^"]+)".* (\S+)$'
    found = re.findall(series, overlay_page(lab, node, "/metrics"), re.MULTILINE)
    return {peer: bool(float(value)) for peer, value in found}


def times_left_out(lab: Lab, node: str) -> int:
    """Count how often `node` has left a peer out since the lab began."""
    layout = state.running(lab.name)
    return layout.log(layout.host(node), "overlay").read_text().count(" is left out: ")
