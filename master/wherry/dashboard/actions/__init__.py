"""What changes the cluster: deploy, edit, scale, restart, roll back, drain, delete."""
