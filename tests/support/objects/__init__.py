"""Builders of API objects."""
