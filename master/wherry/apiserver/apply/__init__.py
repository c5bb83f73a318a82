r"""Server-side apply and the tracking of field managers. Pure: objects in, objects out.

`metadata.managedFields` records which manager set which fields of an object. A manager is a name,
an operation (Apply or Update), an API version and a subresource; what it owns is a set of paths in
the form FieldsV1, which is kept here as the nested dict that it is on the wire:

    {"f:spec": {"f:containers": {"k:{\"name\":\"a\"}": {".": {}, "f:image": {}}}}}

    fieldset                the algebra of these sets: union, difference, intersection
    merge_strategies        how apply treats a field: leaf, atomic, map, associative list, set
    type_check              the values of a configuration that do not fit the schema
    field_diff              values and types to sets: what a configuration sets, what a write changed
    merge                   a configuration merged into an object; what its applier gave up, pruned
    managed_fields          the managers of an object, read from and written to `managedFields`
    managed_fields_tracker  what a write does to the managers; apply itself
    custom_versions         the fields of managers that wrote other versions of a custom object
    last_applied            from client-side apply: kubectl's last-applied annotation

Source: structured-merge-diff and apimachinery `managedfields`, whose results are followed.
"""

from wherry.apiserver.apply.fieldset import FieldSet
from wherry.apiserver.apply.managed_fields_tracker import ApplyResult, ManagedFieldsTracker
from wherry.apiserver.apply.type_check import find_schema_errors

__all__ = ["ApplyResult", "FieldSet", "ManagedFieldsTracker", "find_schema_errors"]
