"""What a pod's spec says: the agent's views of it, its requests and limits, its environment."""
