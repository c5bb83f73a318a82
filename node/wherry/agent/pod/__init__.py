"""One pod: its worker, life cycle decisions, actions on its containers, and status."""
