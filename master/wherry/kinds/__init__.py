"""What the API server knows about each kind: defaults, validation, columns, schema. Pure.

Begin with `lease.py`, a small kind, and go on to `strategy.py` and `resource.py`, which define what
a kind's file contains.

Each kind, or family of kinds, has one file:

    ROWS             address, short names, subresources, columns of `kubectl get`, schema, effect
    *Strategy        defaults, validation, warnings, immutable fields (see `strategy`)

These modules serve all kinds:

    catalogue  `Catalogue`: finds these files, and is where all others look a kind up
    resource   the fields of a row
    columns    printer columns
    rules/     checks that many kinds share, and tables of defaults
    custom/    the rows and rules that a CustomResourceDefinition gives its kind
    schema/    the types: which field holds what
    cel/       the language of validation rules and admission policies

A built-in kind is served as soon as a file here has its row and its schema is known:

* A kind of Wherry's own has the schema in its row; `overlay_network.py` is the example.
* For a kind of Kubernetes, run `scripts/schema` with the served version.

Three things lie outside the API server's rules: a constant in `api/kinds.py`, by which clients name
the kind; rules in `apiserver/access/authorization/roles/`, if users other than administrators need
it; and the page that `scripts/docs` generates. An add-on uses a CustomResourceDefinition instead.
"""
