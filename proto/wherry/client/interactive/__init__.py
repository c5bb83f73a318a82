"""Additions to `RestApi` for long-running tools: log streams, exec terminals and failover."""
