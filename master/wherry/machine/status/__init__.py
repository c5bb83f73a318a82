"""What `wherry status` finds on a machine, and its report."""
