"""The size of random searches: small in CI, full in the long suites."""

import os
from typing import Final, TypeVar

RELEASE: Final = bool(os.environ.get("WHERRY_RELEASE"))

T = TypeVar("T")


def sized(small: T, *, release: T) -> T:
    """Return the number of seeds, examples or steps for this run."""
    return release if RELEASE else small
