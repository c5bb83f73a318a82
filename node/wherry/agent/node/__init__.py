"""The node as a whole: its `Agent`, Node object and heartbeat, admission, eviction and shutdown."""
