"""The list of masters, and this machine's membership in their store."""
