"""Deployments: revisions and rolling updates."""
