"""The agent's HTTPS server on port 10250: logs, exec, port-forward, statistics and metrics."""
