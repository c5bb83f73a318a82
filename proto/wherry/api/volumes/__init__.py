"""Types and annotations for volume backups and moves, shared by agents, controllers and CLI."""
