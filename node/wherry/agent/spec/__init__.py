"""A pod's spec: the agent's views of it, its requests and limits, its environment variables."""
