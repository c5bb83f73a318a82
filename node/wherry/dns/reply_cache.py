"""Encoded replies for names of the cluster, found by the bytes of the query. Pure.

Decoding a query and encoding its reply take most of the time of an answer. A resolver sends the
same bytes each time but for the identifier, so the reply is kept until its Service changes.
"""

from dataclasses import dataclass
from typing import Final

from wherry.dns.answer import Name
from wherry.dns.message import UDP_BYTES, DnsQuery, split_addresses
from wherry.dns.zone import Key

MAX_REPLIES: Final = 20_000


@dataclass(slots=True)
class PreparedReply:
    """An encoded DNS reply without its id, split so that its addresses can be rotated.

    `records` holds the address records, of `record_bytes` each.
    """

    type: int
    head: bytes
    records: bytes = b""
    tail: bytes = b""
    record_bytes: int = 0

    def reply_to(self, message: bytes) -> bytes:
        """Return the reply with the id of the query `message`, rotating the addresses each time."""
        self.records = self.records[self.record_bytes :] + self.records[: self.record_bytes]
        return message[:2] + self.head + self.records + self.tail


class PreparedReplies:
    """A cache of encoded replies to UDP queries, for names of the cluster zone `domain`."""

    def __init__(self, domain: Name) -> None:
        self._services = ("svc", *domain)
        self._replies: dict[bytes, PreparedReply] = {}
        self._queries: dict[Key | None, list[bytes]] = {}
        """The cached queries, by the Service that their reply depends on; under None those that
        may depend on any."""

    def get(self, message: bytes) -> PreparedReply | None:
        """Return the cached reply to the query `message`, whatever its id, or None."""
        return self._replies.get(message[2:])

    def put(self, message: bytes, query: DnsQuery, reply: bytes, records: int) -> None:
        """Cache the encoded `reply` to `message`; `records` is the number of its answers.

        A reply with several answers is cached only if they are addresses that can be rotated.
        """
        if len(message) > UDP_BYTES:
            return
        if records < 2:
            prepared = PreparedReply(query.type, reply[2:])
        elif parts := split_addresses(query, reply):
            head, addresses, tail = parts
            prepared = PreparedReply(
                query.type, head[2:], addresses, tail, len(addresses) // records
            )
        else:
            return
        if len(self._replies) >= MAX_REPLIES:
            self.clear()
        self._replies[message[2:]] = prepared
        self._queries.setdefault(self._service_of(query.name), []).append(message[2:])

    def invalidate_service(self, service: Key) -> None:
        """Drop the replies that a change of this Service may outdate."""
        for key in (service, None):
            for query in self._queries.pop(key, ()):
                self._replies.pop(query, None)

    def clear(self) -> None:
        """Drop all replies."""
        self._replies.clear()
        self._queries.clear()

    def _service_of(self, name: Name) -> Key | None:
        at = len(name) - len(self._services)
        return (name[at - 1], name[at - 2]) if at >= 2 and name[at:] == self._services else None
