"""`python -m lablib`: what scripts/lab runs."""

import gc

gc.disable()  # imports make no garbage, and searching for it takes a fifth of a short command's time

from lablib.cli import main  # noqa: E402

gc.freeze()
gc.enable()
main()
