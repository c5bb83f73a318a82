"""The answers of `wherry why`: the cause of an object's state, and the remedy."""
