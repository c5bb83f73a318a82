"""`wherry status`: gathers facts about a machine and its cluster, and reports their health."""
