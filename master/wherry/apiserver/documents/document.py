"""A discovery or OpenAPI document that is computed once and served as bytes. Pure."""

import gzip
import hashlib


class CachedDocument:
    """A discovery or OpenAPI response: body, media type, quoted strong ETag and gzipped body."""

    def __init__(self, body: bytes, content_type: str = "application/json") -> None:
        self.body = body
        self.content_type = content_type
        self.hash = hashlib.sha256(body).hexdigest().upper()
        self.etag = f'"{self.hash}"'
        self._gzipped: bytes | None = None

    @property
    def gzipped_body(self) -> bytes:
        """Return the gzip-compressed body, which is computed at first use."""
        if self._gzipped is None:  # `cached_property` has one lock for all documents and threads
            self._gzipped = gzip.compress(self.body, compresslevel=5, mtime=0)
        return self._gzipped
