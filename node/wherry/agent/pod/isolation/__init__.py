"""What a pod asks for to be kept apart from others: given by the runtime, or refused with a reason.

security   users, capabilities and profiles of one container
sysctls    the safe list
plugin     refusals, the handler of a RuntimeClass, ids of user namespaces
"""
