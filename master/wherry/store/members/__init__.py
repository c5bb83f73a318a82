"""Adding, promoting and removing the members of the store's Raft cluster."""
