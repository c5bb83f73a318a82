"""How the masters configure and observe the pods of HAProxy."""
