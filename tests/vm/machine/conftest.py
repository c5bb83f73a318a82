"""Each test has a new machine.

With WHERRY_VM_KEEP=1 the machine of a test stays, to be looked at with
`scripts/vm ssh --name NAME`.
"""

import os
import secrets
from collections.abc import Iterator

import pytest

from vmlib import teardown
from vmlib.layout import Layout


@pytest.fixture
def layout() -> Iterator[Layout]:
    made = Layout(f"t{secrets.token_hex(3)}")
    print(f"machines {made.name}")
    try:
        yield made
    finally:
        if not os.environ.get("WHERRY_VM_KEEP"):
            teardown.destroy(made)
