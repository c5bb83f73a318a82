"""Loads the CertificateSigningRequest controllers only when the first request appears.

They import `cryptography`, which costs 8 MB of memory and a tenth of the start-up time. A cluster
that no node joins never needs it.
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
    no_keys,
    own_key,
)

CSR_SOURCES = (
    Source(CERTIFICATE_SIGNING_REQUEST, own_key),
    Source(SERVICE, no_keys),
    Source(ENDPOINTS, no_keys),
)
"""The kinds that the controllers of certificate requests watch."""


class LazyCsrController:
    """A CertificateSigningRequest controller that is imported and built at its first reconcile.

    `module` is the name of the module to import, and `make` builds the controller from that module.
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
