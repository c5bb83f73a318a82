"""Simulated and real stores, their faults, and the judges of their histories."""
