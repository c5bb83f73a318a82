"""`wherry stack`: Compose files as Kubernetes objects (docs/compose.md, ADR 124).

`compose_loader.py` and `local_files.py` read the files, `convert.py` translates them, and
`deploy.py` applies the result, after the checks of `storage_changes.py` and `node_checks.py`.
Nothing runs in the cluster: a stack is the objects with its label.
"""
