"""Reads ranges of any size in pages of one revision.

A range is limited by keys, but a message by bytes, and a value may have 1.5 MiB. Wherry's store
therefore ends an answer at `PAGE_BYTES` and sets `more`, and its client asks for the rest
(`read_all_pages`). etcd has no such budget, so a caller that walks a whole kind chooses the number
of keys from the sizes that it has seen (`iter_pages`). That also bounds what the caller holds at
once.
"""

from collections.abc import AsyncGenerator, Awaitable, Callable
from typing import Final

from msgspec.structs import replace

from wherry.api.errors import TooLargeError, UnavailableError
from wherry.store.kv import CompactedError, FutureRevisionError, Range, RangeResult

PAGE_BYTES: Final = 2 << 20
_FEWEST_KEYS: Final = 8  # 12 MiB at most, whatever they hold
_MAX_KEYS: Final = 1_000
_GROWTH: Final = 4
Read = Callable[[Range], Awaitable[RangeResult]]


async def read_all_pages(read: Read, request: Range) -> RangeResult:
    """Call `read` page by page at one revision, and return the whole result of `request`.

    Raises:
        CompactedError, FutureRevisionError: only for a `request.revision` that the caller named.
    """
    while True:
        first = page = await read(request)
        kvs = list(first.kvs)
        try:
            while page.more and page.kvs and len(kvs) != request.limit:
                left = request.limit and request.limit - len(kvs)
                page = await read(_next_page_request(request, first, page, left))
                kvs += page.kvs
        except (CompactedError, FutureRevisionError):
            if request.revision:
                raise
            continue  # the revision of the first page is gone, or another member answered
        return first if page is first else RangeResult(first.revision, kvs, first.count, page.more)


async def iter_pages(
    read: Read, key: bytes, end: bytes, revision: int = 0
) -> AsyncGenerator[RangeResult, None]:
    """Yield [key, end) as of `revision` (0: the current one) in pages of about `PAGE_BYTES`.

    Every page has that revision, and as `count` the number of keys from its first to `end`.

    Raises:
        CompactedError: the revision was compacted, perhaps between two pages.
    """
    request = Range(key, end, limit=_FEWEST_KEYS, revision=revision)
    while True:
        try:
            page = await read(request)
        except (TooLargeError, UnavailableError):
            if request.limit == _FEWEST_KEYS:
                raise
            # Large values may follow small ones: etcd's answer was too large, or took too long.
            request = replace(request, limit=_FEWEST_KEYS)
            continue
        page = replace(page, revision=request.revision or page.revision)
        yield page
        if not page.more:
            return
        size = sum(len(kv.key) + len(kv.value) for kv in page.kvs)
        fitting = min(len(page.kvs) * PAGE_BYTES // size, request.limit * _GROWTH, _MAX_KEYS)
        request = _next_page_request(request, page, page, max(_FEWEST_KEYS, fitting))


def _next_page_request(request: Range, first: RangeResult, last: RangeResult, limit: int) -> Range:
    """Return the request for the page after `last`, at the revision of the page `first`."""
    after = last.kvs[-1].key + b"\0"
    return replace(request, key=after, limit=limit, revision=request.revision or first.revision)
