"""Fails the test file that has left a connection open in a reference cycle.

Python closes such a socket at its next full collection, with a ResourceWarning. That would fail a
test of some later file, whichever allocates most.
"""

import gc
from collections.abc import Iterator

import pytest


@pytest.fixture(autouse=True, scope="module")
def report_unclosed_connections(request: pytest.FixtureRequest) -> Iterator[None]:
    yield
    if not request.node.nodeid.startswith(("tests/unit/", "tests/arch/")):
        gc.collect()
