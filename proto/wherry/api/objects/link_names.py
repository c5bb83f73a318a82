"""The two facts about linked clusters that a node needs also while that add-on is off."""

from typing import Final

TUNNEL_RANGE: Final = "198.18.0.0/15"
"""It is not routed on the internet (RFC 2544); each link's tunnel takes a /30 of it."""
IMPORTS_MANAGER: Final = "multicluster.wherry.io"
"""The manager of a ServiceImport's EndpointSlices."""
