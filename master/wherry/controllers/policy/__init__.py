"""The status of disruption budgets, quotas and admission policies."""
