"""Backups of a master: the archive, saving it and restoring it."""
