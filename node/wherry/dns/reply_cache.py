"""Encoded replies for names of the cluster, found by the bytes of the query. Pure.

Decoding a query and encoding its reply take most of the time of an answer. A resolver sends the
same bytes each time but for the identifier, so the reply is kept until its Service changes.
"""

from dataclasses import dataclass
from typing import Final

from wherry.dns.answer import Name, RecordType
from wherry.dns.message import UDP_BYTES, DnsQuery
from wherry.dns.truncation import EncodedReply
from wherry.dns.zone import Key

MAX_REPLIES: Final = 20_000
MAX_BYTES: Final = 4 << 20
_ROTATED: Final = (RecordType.A, RecordType.AAAA, RecordType.SRV)


@dataclass(slots=True)
class PreparedReply:
    """A reply without its id: its bytes, or its records if it has several answers."""

    type: int
    size_bytes: int
    reply: bytes | EncodedReply

    def reply_to(self, message: bytes) -> bytes:
        """Return the reply with the id of the query `message`, rotating the answers each time."""
        if isinstance(self.reply, bytes):
            return message[:2] + self.reply
        self.reply.answers.append(self.reply.answers.pop(0))
        return self.reply.pack(int.from_bytes(message[:2]))


class PreparedReplies:
    """A cache of encoded replies of one transport, for names of the cluster zone `domain`."""

    def __init__(self, domain: Name) -> None:
        self._services = ("svc", *domain)
        self._size_bytes = 0
        self._replies: dict[bytes, PreparedReply] = {}
        self._queries: dict[Key | None, list[bytes]] = {}
        """The cached queries, by the Service that their reply depends on; under None those that
        may depend on any."""

    def get(self, message: bytes) -> PreparedReply | None:
        """Return the cached reply to the query `message`, whatever its id, or None."""
        return self._replies.get(message[2:])

    def put(self, message: bytes, query: DnsQuery, reply: EncodedReply) -> None:
        """Cache the `reply` to `message`; with several answers, only if they can be rotated."""
        several = len(reply.answers) > 1
        if len(message) > UDP_BYTES or (several and query.type not in _ROTATED):
            return
        kept = reply if several else reply.pack(0)[2:]
        prepared = PreparedReply(query.type, reply.size_bytes, kept)
        if len(self._replies) >= MAX_REPLIES or self._size_bytes >= MAX_BYTES:
            self.clear()
        self._size_bytes += prepared.size_bytes
        self._replies[message[2:]] = prepared
        self._queries.setdefault(self._service_of(query.name), []).append(message[2:])

    def invalidate_service(self, service: Key) -> None:
        """Drop the replies that a change of this Service may outdate."""
        for key in (service, None):
            for query in self._queries.pop(key, ()):
                if dropped := self._replies.pop(query, None):
                    self._size_bytes -= dropped.size_bytes

    def clear(self) -> None:
        """Drop all replies."""
        self._size_bytes = 0
        self._replies.clear()
        self._queries.clear()

    def _service_of(self, name: Name) -> Key | None:
        at = len(name) - len(self._services)
        return (name[at - 1], name[at - 2]) if at >= 2 and name[at:] == self._services else None
