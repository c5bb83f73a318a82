"""CEL, the language of validation rules, admission policies and match conditions. Pure.

    text --checker--> typed tree --rewrite--> tree with cost accounting --program--> value

    engine        the adapter to cel-expr-python, which parses, checks and evaluates
    types         the CEL type of an OpenAPI schema
    values        JSON values as the engine takes them
    later         refuses new expressions that the engine accepts but Kubernetes does not
    like_go       the calls in which the engine differs from cel-go; `presence` has the lookups
    times         durations in nanoseconds
    library       the functions that Kubernetes adds to CEL
    cost          what an operation costs; the estimate for a CustomResourceDefinition
    validations   `x-kubernetes-validations` of a schema; `rule` is one, `rule_check` checks them
    unordered     equality and union of lists whose order does not count
    admission     the expressions of policies and webhooks
    device        the selectors of ResourceClaims and DeviceClasses

ADR 81 says why the tree is rewritten.
"""
