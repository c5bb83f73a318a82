"""Controllers for ServiceAccounts, their tokens, bootstrap tokens and aggregated ClusterRoles."""
