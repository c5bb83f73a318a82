"""How plugins register with the agent, and how they take part in the life of a pod."""
