"""Custom resources: how a CustomResourceDefinition (CRD) becomes a served kind. Pure.

Begin with `served_resources.py`, which builds the catalogue's rows and the strategy for each
version of a definition.

    version                `CustomVersion`: one version of a definition, and what it publishes
    structural             a schema as a tree; pruning and defaulting
    validation             checks a value against a schema
    formats                string formats
    regex                  regular expressions
    crd_schema_validation  which schemas a definition may have
    printer                printer columns; `jsonpath` finds their values
    status                 accepted names and conditions of a definition

A schema's CEL rules are checked by `wherry.kinds.cel.custom_resource_validator`. The kind
CustomResourceDefinition itself is in `wherry.kinds.custom_resource_definition`.
"""
