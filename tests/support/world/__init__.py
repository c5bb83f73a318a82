"""The whole cluster in one event loop, under virtual time."""
