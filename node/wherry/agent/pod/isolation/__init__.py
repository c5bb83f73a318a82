"""A pod's security settings: the runtime enforces them, or the node rejects the pod with a reason.

Begin with `plugin.py`. It gives a sandbox the handler of its RuntimeClass and the ids of its user
namespace, and rejects a pod whose settings the node cannot enforce. `security.py` computes the
user, capabilities and profiles of one container. `sysctls.py` decides which sysctls a pod may set.
"""
