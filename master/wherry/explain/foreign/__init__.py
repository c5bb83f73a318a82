"""What other controllers than Kubernetes' own say and do, and the rules that weigh answers by
it.
"""
