"""Cuts an encoded DNS reply to the size that its client accepts. Pure.

The additional section goes first, without a mark (RFC 2181, 9). If answers must go too, as many as
fit stay, for clients that never ask again over TCP, and the flag TC is set.
"""

import struct
from bisect import bisect_right
from dataclasses import dataclass
from itertools import accumulate
from typing import Final

HEADER_BYTES: Final = 12
_TRUNCATED: Final = 0x0200


@dataclass(frozen=True, slots=True)
class EncodedReply:
    """A whole reply without its identifier; each record is encoded by itself.

    Compression pointers lead backwards, so records can be left out from the end. `options` holds
    the EDNS record, which always stays.
    """

    flags: int
    limit_bytes: int
    question: bytes
    answers: list[bytes]
    authority: list[bytes]
    additional: list[bytes]
    options: list[bytes]

    @property
    def size_bytes(self) -> int:
        """Return the size before any cut."""
        sections = (self.answers, self.authority, self.additional, self.options)
        return HEADER_BYTES + len(self.question) + sum(sum(map(len, each)) for each in sections)

    def pack(self, identifier: int) -> bytes:
        """Return the message, of at most `limit_bytes`."""
        flags = self.flags
        answers = self.answers
        authority = self.authority
        additional = self.additional
        room = self.limit_bytes - HEADER_BYTES - len(self.question) - sum(map(len, self.options))
        fitting = bisect_right(list(accumulate(map(len, answers + authority + additional))), room)
        needed = len(answers) + len(authority)
        if fitting < needed + len(additional):
            additional = []
        if fitting < needed:
            flags = flags | _TRUNCATED
            answers = answers[:fitting]
            authority = []
        counts = len(answers), len(authority), len(additional) + len(self.options)
        header = struct.pack("!6H", identifier, flags, 1, *counts)
        return b"".join([header, self.question, *answers, *authority, *additional, *self.options])
