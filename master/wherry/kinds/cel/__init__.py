"""CEL, the language of validation rules, admission policies and match conditions. Pure.

    text --checker--> typed tree --ast_rewrite--> tree with cost accounting --program--> value

    engine                     the adapter to cel-expr-python, which parses, checks and evaluates
    types                      the CEL type of an OpenAPI schema
    json_conversion            JSON values as the engine takes them
    strict_checks              refuses new expressions that the engine accepts but Kubernetes does not
    go_compatibility           the calls in which the engine differs from cel-go; `optional_fields` has the lookups
    durations                  durations in nanoseconds
    library                    the functions that Kubernetes adds to CEL
    cost                       what an operation costs; the estimate for a CustomResourceDefinition
    custom_resource_validator  `x-kubernetes-validations` of a schema; `rule` is one, `rule_check` checks them
    unordered_lists            equality and union of lists whose order does not count
    admission                  the expressions of policies and webhooks
    device_selector            the selectors of ResourceClaims and DeviceClasses

ADR 81 says why the tree is rewritten.
"""
