r"""Server-side apply and the tracking of field managers. Pure: objects in, objects out.

`metadata.managedFields` records which manager set which fields of an object. A manager is a name,
an operation (Apply or Update), an API version and a subresource; what it owns is a set of paths in
the form FieldsV1, which is kept here as the nested dict that it is on the wire:

    {"f:spec": {"f:containers": {"k:{\"name\":\"a\"}": {".": {}, "f:image": {}}}}}

Begin with `managed_fields_tracker.py`, which updates the managers at each write and performs an
apply. It builds on the other modules:

    fieldset          the algebra of these sets: union, difference, intersection
    merge_strategies  how apply treats a field: leaf, atomic, map, associative list, set
    type_check        finds the values of a configuration that do not fit the schema
    field_diff        finds the fields that a configuration sets, or that a write has changed
    merge             merges a configuration into an object, and prunes what its manager gave up
    managed_fields    reads and writes the managers in `managedFields`
    custom_versions   the fields of managers that wrote other versions of a custom object
    last_applied      the upgrade from client-side apply, by kubectl's last-applied annotation

Source: structured-merge-diff and apimachinery `managedfields`, whose results are followed.
"""

from wherry.apiserver.apply.fieldset import FieldSet
from wherry.apiserver.apply.managed_fields_tracker import ApplyResult, ManagedFieldsTracker
from wherry.apiserver.apply.type_check import find_schema_errors

__all__ = ["ApplyResult", "FieldSet", "ManagedFieldsTracker", "find_schema_errors"]
