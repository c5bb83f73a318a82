"""`python -m lablib`: what scripts/lab runs."""

import gc

# Imports make no garbage, and searching for it takes a fifth of a short command's time.
gc.disable()

from lablib.cli import main  # noqa: E402

gc.freeze()
gc.enable()
main()
