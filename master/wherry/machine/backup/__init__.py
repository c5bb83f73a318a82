"""The archive of a master: what it holds, and how it is restored."""
