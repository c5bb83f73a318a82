"""How a gRPC client tells a slow connection from a dead one (ADR 191)."""
