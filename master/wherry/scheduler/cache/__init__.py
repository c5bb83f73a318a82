"""What the scheduler knows: nodes, their pods, and what it has assumed."""
