"""`wherry why --from --to`: the way of a connection, by the code that the nodes run."""
