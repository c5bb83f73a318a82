"""`wherry why --from --to`: traces a connection's path, using the code that the nodes run."""
