"""Adding, promoting and removing members."""
