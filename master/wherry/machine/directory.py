"""The default data directory."""

import os
from pathlib import Path


def default_directory() -> Path:
    """Return the default of `--data-dir`: a system's directory for root, else the user's own."""
    return Path("/var/lib/wherry") if os.geteuid() == 0 else Path.home() / ".wherry"
