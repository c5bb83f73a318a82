"""The controllers of disruption budgets, quotas and admission policies.

Each module is a controller that works independently of the others. Read `disruption.py` first.

    disruption               computes how many pods a PodDisruptionBudget allows to be evicted
    resource_quota           counts what a namespace uses, for the status of its ResourceQuotas
    fenced_namespace_quota   gives each fenced namespace a ResourceQuota and a LimitRange
    admission_policy_status  type-checks ValidatingAdmissionPolicies
"""
