"""The programs behind `scripts/soak`."""
