"""The work of `wherry up`: prepare the data directory, then supervise the processes."""
