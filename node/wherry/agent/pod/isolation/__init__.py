"""A pod's security settings: the runtime enforces them, or the node rejects the pod with a reason.

security   users, capabilities and profiles of one container
sysctls    the safe list
plugin     refusals, the handler of a RuntimeClass, ids of user namespaces
"""
