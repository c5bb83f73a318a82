"""The highest accepted ratio of each row."""

BOUNDS: dict[str, float] = {}
