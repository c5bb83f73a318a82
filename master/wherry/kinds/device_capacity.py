"""Validates the `requestPolicy` of a device's capacity in a ResourceSlice.

Source: kubernetes resource.k8s.io `validateRequestPolicy`.
"""

from math import ceil

from wherry.api import Object
from wherry.api.errors import Cause
from wherry.kinds.rules import fields
from wherry.kinds.rules.formats import quantity_value
from wherry.kinds.schema.scalar import canonical_quantity

_MAX_VALUES = 10
_BOTH = (
    'exactly one policy can be specified, cannot specify "validValues" and "validRange" at the '
    "same time"
)


def check_capacity(path: str, capacity: Object, *, shared: bool) -> list[Cause]:
    """Check a capacity's `requestPolicy`, which needs `allowMultipleAllocations`."""
    policy = capacity.get("requestPolicy")
    at = f"{path}.requestPolicy"
    if policy is None:
        return []
    if not shared:
        return [fields.forbidden(at, "allowMultipleAllocations must be true")]
    given = [field for field in ("validValues", "validRange") if field in policy]
    if len(given) != 1:
        return [fields.forbidden(at, _BOTH)] if given else []
    field = given[0]
    if "default" not in policy:
        return [fields.required(f"{at}.default", f"required when {field} is defined")]
    check = _check_valid_values if field == "validValues" else _check_valid_range
    return check(f"{at}.{field}", policy[field], policy["default"], capacity.get("value", "0"))


def _check_valid_values(path: str, values: list[str], default: str, whole: str) -> list[Cause]:
    if len(values) > _MAX_VALUES:
        return [fields.too_many(path, len(values), _MAX_VALUES)]
    amounts = list(map(quantity_value, values))
    wrong: list[Cause] = []
    for index, amount in enumerate(amounts):
        at = f"{path}[{index}]"
        shown = values[index]
        if index and amount < amounts[index - 1]:
            wrong.append(fields.invalid(at, shown, "values must be sorted in ascending order"))
        if amount > quantity_value(whole):
            wrong.append(
                fields.invalid(at, shown, f"option is larger than capacity value: {whole}")
            )
        if ceil(amount) in map(ceil, amounts[:index]):
            wrong.append(fields.duplicate(at, str(ceil(amount))))
    if quantity_value(default) not in amounts:
        detail = "default value is not valid according to the requestPolicy"
        wrong.append(fields.invalid(path, default, detail))
    return wrong


def _check_valid_range(path: str, valid: Object, default: str, whole: str) -> list[Cause]:
    if "min" not in valid:
        return [fields.required(f"{path}.min", "required when validRange is defined")]
    least = valid["min"]
    most = valid.get("max")
    ordered = [  # field, a smaller amount, a larger one, the one to show, the message
        ("min", least, whole, least, f"min is larger than capacity value: {whole}"),
        ("min", least, default, default, f"default is less than min: {least}"),
    ]
    if most is not None:
        ordered += [
            ("max", least, most, least, f"min is larger than max: {most}"),
            ("max", most, whole, most, f"max is larger than capacity value: {whole}"),
            ("max", default, most, default, f"default is more than max: {most}"),
        ]
    wrong = [
        fields.invalid(f"{path}.{field}", shown, detail)
        for field, smaller, larger, shown, detail in ordered
        if quantity_value(smaller) > quantity_value(larger)
    ]
    return (
        wrong + _check_range_step(f"{path}.step", valid, default, whole)
        if "step" in valid
        else wrong
    )


def _check_range_step(path: str, valid: Object, default: str, whole: str) -> list[Cause]:
    """Check `validRange.step`: `default` and `max` must be whole steps above `min`.

    `min` plus one step must also fit into `whole`, the device's capacity.
    """
    step = quantity_value(valid["step"])
    least = quantity_value(valid["min"])
    if step <= 0:
        return [fields.invalid(path, valid["step"], "must be greater than zero")]
    wrong: list[Cause] = []
    if least + step > quantity_value(whole):
        first = canonical_quantity(f"{(least + step) * 10**9}n")
        detail = f"one step {first} is larger than capacity value: {whole}"
        wrong.append(fields.invalid(path, valid["step"], detail))
    detail = f"value is not a multiple of a given step ({valid['step']}) from ({valid['min']})"
    return wrong + [
        fields.invalid(path, shown, detail)
        for shown in (default, valid.get("max"))
        if shown is not None and (ceil(quantity_value(shown)) - ceil(least)) % ceil(step)
    ]
