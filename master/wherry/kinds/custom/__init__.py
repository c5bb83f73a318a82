"""Custom resources: how a CustomResourceDefinition becomes rows of the catalogue. Pure.

    structural     a schema as a tree; pruning and defaulting
    validation     holds a value to a schema (CEL rules: `wherry.kinds.cel.validations`)
    formats        string formats
    pattern        regular expressions
    schema_rules   which schemas a definition may have
    version        `CustomVersion`: one version of a definition, and what it publishes
    rows           the rows of a definition, and their strategy
    printer        printer columns; `jsonpath` finds their values
    status         accepted names and conditions of a definition

The kind CustomResourceDefinition itself is in `wherry.kinds.custom_resource_definition`.
"""
