"""Authorities, certificates and joining."""
