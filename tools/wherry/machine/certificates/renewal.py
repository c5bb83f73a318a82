"""Renews a node's certificates before they expire (a master's: `validity_watch.py`).

The node requests them with its present certificate, at a random time when 70 to 90 % of their life
are over (the kubelet's numbers), so that nodes that joined together do not renew together. The
processes reload the new files by themselves: clients with their next call, the agent's server
within seconds.
"""

import asyncio
import logging
from collections.abc import Mapping
from random import Random
from typing import Final

from wherry.api.clock import Clock
from wherry.api.errors import ConfigError, StatusError, UnavailableError
from wherry.client.backoff import Backoff
from wherry.machine.certificates.key_pairs import KeyPairFiles
from wherry.machine.certificates.signing_request import CreateGetApi, obtain_certificate
from wherry.machine.certificates.validity_period import REJOIN, validity_period
from wherry.pki.certificates import BACKDATE_S, certificate_hosts, helper_node
from wherry.pki.request import validity
from wherry.pki.subject import Subject

log = logging.getLogger(__name__)
EARLIEST = 0.7
LATEST = 0.9
LOOK_S: Final = 3600.0
"""The longest time between two checks of the certificates, because clocks and files may be
changed by hand."""
_LEAST_S: Final = 1.0


def renewal_time_s(certificate: bytes, chance: float) -> float:
    """Return when a certificate (PEM) should be renewed, epoch seconds.

    Args:
        certificate: The certificate.
        chance: A uniform random number from 0 to 1; picks a point at 70 to 90 % of the lifetime.

    Raises:
        ValueError: it is no certificate.
    """
    begin_s, end_s = validity(certificate)
    issued_s = begin_s + BACKDATE_S
    return issued_s + (EARLIEST + (LATEST - EARLIEST) * chance) * (end_s - issued_s)


class CertificateRenewer:
    """Renews a node's certificates through the API server before they expire.

    Args:
        pairs: The certificates.
        subjects: Whom each is to name, by file name.
        api: The API server, where we are `requester`.
        requester: `system:node:NAME`.
        clock: The date.
        rng: When exactly a certificate is due; jitter.
        addresses: By file name; a certificate that lacks its address is due at once.
    """

    def __init__(
        self,
        pairs: KeyPairFiles,
        subjects: Mapping[str, Subject],
        api: CreateGetApi,
        *,
        requester: str,
        clock: Clock,
        rng: Random,
        addresses: Mapping[str, str] | None = None,
    ) -> None:
        self._addresses = addresses or {}
        self._pairs = pairs
        self._subjects = subjects
        self._api = api
        self._requester = requester
        self._clock = clock
        self._rng = rng
        self._chances = {name: rng.random() for name in subjects}
        self._backoff = Backoff(rng, first_s=5.0, most_s=600.0)
        self._failures: dict[str, str] = {}

    def problem(self) -> str | None:
        """Return why a certificate that is due is not renewed; None if there is none."""
        return next(iter(self._failures.values()), None)

    async def run(self) -> None:
        """Renew each certificate when it is due, until cancelled."""
        while True:
            was_due = [name for name in self._subjects if self._seconds_until_due(name) <= 0]
            failed = [name for name in self._subjects if not await self._renew_if_due(name)]
            wait_s = min(map(self._seconds_until_due, self._subjects))
            # A new one is due at once where the clock is far ahead. One that has become due during
            # this pass is no reason to back off.
            if failed or any(self._seconds_until_due(name) <= 0 for name in was_due):
                wait_s = self._backoff.next_s()
            else:
                self._backoff.reset()
            await asyncio.sleep(min(max(wait_s, _LEAST_S), LOOK_S))

    async def _renew_if_due(self, name: str) -> bool:
        """Renew the certificate `name` if it is due; return False if the renewal failed."""
        subject = self._subjects[name]
        try:
            self._pairs.finish_replacement(name)
            if self._seconds_until_due(name) > 0:
                self._failures.pop(name, None)
                return True
            certificate = await obtain_certificate(
                self._api,
                subject,
                self._pairs.next_key(name),
                requester=self._requester,
                rng=self._rng,
            )
            self._pairs.install(name, certificate)
        except (ConfigError, StatusError, UnavailableError, OSError) as error:
            why = f"cannot renew the certificate {name}{self._rejoin_hint(name)}: {error}"
            log.warning("%s", why)
            self._failures[name] = why
            return False
        self._failures.pop(name, None)
        self._chances[name] = self._rng.random()
        log.info("renewed the certificate %s", name)
        return True

    def _rejoin_hint(self, name: str) -> str:
        """Return a log suffix that advises `wherry join` if the certificate has expired, or ""."""
        late = validity_period([self._pairs.read(name)])[1] <= self._clock.now()
        return f", which has expired ({REJOIN})" if late else ""

    def _seconds_until_due(self, name: str) -> float:
        """Return the seconds until the certificate `name` is due for renewal.

        It is due at once if it cannot be read, or lacks the node's address or name.
        """
        try:
            address = self._addresses.get(name)
            if address and address not in certificate_hosts(self._pairs.read(name)):
                return 0.0
            if self._subjects[name].node not in ("", helper_node(self._pairs.read(name))):
                return 0.0
            return renewal_time_s(self._pairs.read(name), self._chances[name]) - self._clock.now()
        except ValueError:
            return 0.0
