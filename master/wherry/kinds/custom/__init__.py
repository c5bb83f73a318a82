"""Custom resources: how a CustomResourceDefinition (CRD) becomes a served kind. Pure.

    structural             a schema as a tree; pruning and defaulting
    validation             checks a value against a schema (CEL rules: `wherry.kinds.cel.custom_resource_validator`)
    formats                string formats
    regex                  regular expressions
    crd_schema_validation  which schemas a definition may have
    version                `CustomVersion`: one version of a definition, and what it publishes
    served_resources       the rows of a definition, and their strategy
    printer                printer columns; `jsonpath` finds their values
    status                 accepted names and conditions of a definition

The kind CustomResourceDefinition itself is in `wherry.kinds.custom_resource_definition`.
"""
