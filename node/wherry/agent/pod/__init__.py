"""One pod: its worker, the decisions of its life cycle, the actions on its containers, its status."""
