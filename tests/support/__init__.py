"""What tests share: simulators, rigs with real processes, and builders of objects."""

from pathlib import Path

ROOT = Path(__file__).parents[2]
"""The checkout."""
