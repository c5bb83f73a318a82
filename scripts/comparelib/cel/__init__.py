"""`scripts/compare cel`: Kubernetes as the oracle of Wherry's CEL.

Begin with `__main__.py`, which evaluates the same expressions on both sides and compares the
outcomes. It uses these files:

    samples    makes the objects and devices that expressions read, from a seed
    generate   makes well-typed expressions from a seed, by the productions in `grammar.txt`
    places     stores expressions in a server as rules, policies or selectors, and reads their
               outcomes
    known.txt  the differences that docs/differences.md explains
"""
