"""Wherry's self-description: the table of commands, help formatting, the manual and the version."""
