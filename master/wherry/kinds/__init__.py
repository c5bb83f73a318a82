"""What the API server knows about each kind: defaults, validation, columns, schema. Pure.

Each kind, or family of kinds, has one file:

    ROWS             address, short names, subresources, columns of `kubectl get`
    *Strategy        defaults, validation, warnings, immutable fields (see `strategy`)

    catalogue        `Catalogue`: finds these files, and is where all others look a kind up
    resource         the fields of a row
    columns          printer columns
    rules/           checks that many kinds share, and tables of defaults
    custom/          the rows and rules that a CustomResourceDefinition gives its kind
    schema/          the types: which field holds what

To add a kind, add its file. `scripts/schema` fetches its types, if they are Kubernetes' own.
"""
