"""The keys by which `wherry datastore move` stops the API servers of the old store. Pure."""

from typing import Final

PREFIX: Final = b"/wherry/move/"
"""No API server of `wherry up` starts to listen while any key is here."""
ORDER: Final = PREFIX + b"order"
"""What the command asks of the masters. It has the command's lease, as their answers have."""
ANSWERS: Final = PREFIX + b"masters/"
DONE: Final = PREFIX + b"done"
"""The order again, for ever: etcd has all keys, and this store is abandoned."""
