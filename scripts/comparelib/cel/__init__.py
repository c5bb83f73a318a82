"""`scripts/compare cel`: Kubernetes as the oracle of Wherry's CEL.

samples      seed -> the objects and devices that expressions read
generate     seed -> well-typed expressions, by the productions in `grammar.txt`
places       stores expressions in a server as rules, policies or selectors, and reads their outcomes
known.txt    the differences that docs/differences.md explains
"""
