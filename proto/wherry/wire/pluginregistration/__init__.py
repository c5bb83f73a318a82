"""Generated from registration.proto: how a plugin on a node registers with the agent."""
