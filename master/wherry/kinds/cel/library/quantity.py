"""CEL functions for resource quantities, which are exact fractions here. Pure."""

import operator
import sys
from fractions import Fraction
from math import inf
from typing import Final

from wherry.api.errors import InvalidQuantityError
from wherry.api.quantity import parse_quantity
from wherry.kinds.cel.library.function import Table, comparisons, succeeds


def _parse(text: str) -> Fraction:
    try:
        return parse_quantity(text)
    except InvalidQuantityError as error:
        raise ValueError(str(error)) from error


def _integer(value: Fraction) -> int:
    if value.denominator != 1 or not -(2**63) <= value < 2**63:
        raise ValueError("cannot convert value to integer")
    return value.numerator


def _sign(value: Fraction) -> int:
    return (value > 0) - (value < 0)


def _float(value: Fraction) -> float:
    return float(value) if abs(value) <= sys.float_info.max else _sign(value) * inf


TABLE: Final[Table] = {
    "quantity(string) Quantity": _parse,
    "isQuantity(string) bool": succeeds(_parse),
    "sign(Quantity) int": _sign,
    "<Quantity>.sign() int": _sign,
    "<Quantity>.isInteger() bool": succeeds(_integer),
    "<Quantity>.asInteger() int": _integer,
    "<Quantity>.asApproximateFloat() double": _float,
    "<Quantity>.add(Quantity) Quantity": operator.add,
    "<Quantity>.add(int) Quantity": operator.add,
    "<Quantity>.sub(Quantity) Quantity": operator.sub,
    "<Quantity>.sub(int) Quantity": operator.sub,
    **comparisons("Quantity"),
}
