"""The archive of containers' logs, and the search in it and in the live files (ADR 121)."""
