"""The OpenAPI schemas of all API types, and type checking of objects against them. Pure.

Begin with `definitions.py`, which has the types, and go on to `type_check.py`, which checks an
object against them.

    definitions   the generated table (`scripts/schema`), by name and address
    builders      writes the schema of a kind that Kubernetes does not have
    scalar        values with a format: quantities, times, base64, int-or-string
    zero_values   which zero values Go leaves out, and which it always writes
    type_check    a definition compiled into a function that checks and normalises a value
    decisions     what Wherry does with new fields; `field_warnings` tells the client
    enums         the allowed values of fields, for OpenAPI
    descriptions  descriptions for `kubectl explain`, where the optional extra is installed

Every object is checked here before it is stored: one pod with `image: true` would make every Go
client's list of pods fail, because it cannot decode the answer.
"""

from wherry.kinds.schema.definitions import GVK, Definitions, gvk_of
from wherry.kinds.schema.type_check import Refuse, Schema, kubernetes_schema
from wherry.kinds.schema.type_errors import TypeProblem

__all__ = [
    "GVK",
    "Definitions",
    "Refuse",
    "Schema",
    "TypeProblem",
    "gvk_of",
    "kubernetes_schema",
]
