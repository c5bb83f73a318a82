"""Volume drivers, one for each kind of volume; `wherry.agent.volumes` chooses among them."""
