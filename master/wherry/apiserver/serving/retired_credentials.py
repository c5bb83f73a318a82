"""Keeps the listeners closed while this API server holds a credential that was retired.

They also stay closed while the store is being moved to etcd, and for ever afterwards.
"""

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress
from typing import Final, NoReturn

from wherry.api.errors import ConfigError, WherryError
from wherry.store import datastore_move_keys, retired_keys
from wherry.store.kv import Range, Store, prefix_end
from wherry.store.retired_keys import Fingerprints

log = logging.getLogger(__name__)
LOOK_S: Final = 10.0
_AGAIN_S: Final = 0.05


class RetiredCredentialGuard:
    """Compares the server's keys and tokens, which `held` reads, with the store's retired ones."""

    def __init__(self, store: Store, held: Callable[[], Fingerprints]) -> None:
        self._store = store
        self._held = held
        self._at_start = held()
        self._failure: str | None = "waiting for a quorum of the stores"

    def why_not_serving(self) -> str | None:
        """Return why the server does not serve, None if it may."""
        return self._failure

    async def wait_until_confirmed(self) -> None:
        """Wait until the credentials are known to be current, and for ever if they are not.

        The read is linearizable, because a store that was rolled back lacks the list too. New
        files need a restart, since the server has read its keys already.
        """
        while True:
            found = await self._find_retired_credentials(serializable=False)
            if found is not None and not await self._is_store_migrating():
                break
            await asyncio.sleep(_AGAIN_S)
        self._failure = found or None
        if found:
            log.error("not serving: %s", found)
            await asyncio.Event().wait()

    async def run(self) -> NoReturn:
        """End the process when a retired credential appears, as in a `tokens.csv` that was copied.

        Raises:
            ConfigError: then.
        """
        while True:
            await asyncio.sleep(LOOK_S)
            if found := await self._find_retired_credentials(serializable=True):
                raise ConfigError(found)

    async def _is_store_migrating(self) -> bool:
        with suppress(WherryError):
            keys = Range(
                datastore_move_keys.PREFIX, prefix_end(datastore_move_keys.PREFIX), count_only=True
            )
            if not (await self._store.range(keys)).count:
                return False
            self._failure = "'wherry datastore move' has stopped the API servers"
        return True

    async def _find_retired_credentials(self, *, serializable: bool) -> str | None:
        """Return which credentials are retired, "" if none is, None if the store has no answer."""
        try:
            listed = await retired_keys.read(self._store, serializable=serializable)
        except WherryError as error:
            self._failure = self._failure and f"waiting for the store: {error}"
            return None
        found = (
            retired_keys.find_retired_in_use(self._at_start | self._held(), listed)
            if listed
            else []
        )
        return f"it has a credential that 'wherry rotate {found[0]}' has retired" if found else ""
