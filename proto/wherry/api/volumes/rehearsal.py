"""What marks a cluster that `wherry install --restore --rehearse` has made. Pure."""

from typing import Final

MARKER: Final = "rehearsal"
"""The file in the master's data directory that keeps the add-on `backup` from writing."""
NAMESPACES: Final = "wherry.io/rehearse"
"""On the Node: the namespaces whose pods may start, with commas between them, or `*`."""
