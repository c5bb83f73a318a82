"""The admission plugins that are compiled in; `admission.plugins` has their order.

Each plugin is a subclass of `AdmissionPlugin`. Its `handles` says which requests it applies to, and
its `mutate` or `validate` changes or refuses the object. A module holds one plugin, a few related
ones, or a part of a large one. Read `namespace_lifecycle.py` first.
"""
