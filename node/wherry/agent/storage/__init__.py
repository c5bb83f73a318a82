"""Volume drivers, one for each kind of volume; `wherry.agent.storage.volumes` chooses among them."""
