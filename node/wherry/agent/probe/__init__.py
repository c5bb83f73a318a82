"""Startup, liveness and readiness probes, and the postStart and preStop hooks."""
