"""Pulls images, with the node's registry mirrors and logins."""
