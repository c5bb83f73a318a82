"""The replicated state machine: multi-version keys, leases and watches."""
