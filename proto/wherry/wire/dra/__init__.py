"""Generated from dra.proto: how the agent asks a DRA driver to prepare devices."""
