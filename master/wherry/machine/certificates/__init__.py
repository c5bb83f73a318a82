"""A machine's certificates: requested, renewed, and checked against the clock."""
