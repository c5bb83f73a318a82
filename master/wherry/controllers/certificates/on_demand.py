"""Starts the controllers of certificate requests when the first request appears.

They need the library of cryptography, 8 MB of memory and a tenth of a start, and a cluster to
which nobody joins never asks it.
"""

import importlib
from collections.abc import Callable
from types import ModuleType

from wherry.api.kinds import CERTIFICATE_SIGNING_REQUEST, ENDPOINTS, SERVICE
from wherry.control.framework import (
    Controller,
    Environment,
    Index,
    Result,
    Source,
    nobody,
    own_key,
)

CSR_SOURCES = (
    Source(CERTIFICATE_SIGNING_REQUEST, own_key),
    Source(SERVICE, nobody),
    Source(ENDPOINTS, nobody),
)
"""The kinds that the controllers of certificate requests watch."""


class OnDemand:
    """A controller of certificate requests that is made when it is first needed.

    Args:
        module: Where it is.
        make: Makes it from its module.
    """

    indices: tuple[Index, ...] = ()
    sources = CSR_SOURCES

    def __init__(self, module: str, make: Callable[[ModuleType], Controller]) -> None:
        self.name = f"certificatesigningrequest-{module.rpartition('.')[2]}-controller"
        self._module = module
        self._make = make
        self._made: Controller | None = None

    async def reconcile(self, key: str, env: Environment) -> Result:
        """Build the controller at the first call, and pass the call on to it."""
        if self._made is None:
            self._made = self._make(importlib.import_module(self._module))
        return await self._made.reconcile(key, env)
