"""Whole clusters of processes: hollow, aged, on hosts of their own, and the lab."""
