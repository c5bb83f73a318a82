"""The runtime of a hollow node, which simulates containers in memory."""
