"""The volume drivers that are built into the agent, one for each kind of volume."""
