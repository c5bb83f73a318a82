"""The dashboard's actions that write: deploy, edit, scale, restart, roll back, drain, delete."""
