"""Runs a subcommand of `scripts/compare`; without one, the API servers are compared."""

import sys
from importlib import import_module

SUBCOMMANDS = {
    "api": "comparelib.api",
    "cel": "comparelib.cel.__main__",
    "controllers": "comparelib.controllers.command",
    "pods": "comparelib.pods.__main__",
    "proxy": "comparelib.proxy.command",
    "dns": "comparelib.dns.command",
}
"""The module of each; its `main()` reads the flags from `sys.argv` and returns the exit code."""

if __name__ == "__main__":
    name = sys.argv.pop(1) if sys.argv[1:] and not sys.argv[1].startswith("-") else "api"
    if name not in SUBCOMMANDS:
        sys.exit(f"scripts/compare has no subcommand {name!r}: use one of {', '.join(SUBCOMMANDS)}")
    sys.exit(import_module(SUBCOMMANDS[name]).main())
