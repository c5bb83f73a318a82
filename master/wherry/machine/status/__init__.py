"""`wherry status`: the facts about a machine, and the report on them."""
