"""ServiceAccounts, their tokens, and aggregated roles."""
