"""Fits a large transaction into etcd's default `--max-txn-ops`, as one atomic request. Pure.

A Service has a key for each node port, so its transaction grows with it. etcd allows 128 compares
and 128 operations in each branch, and a nested transaction gets what its parents have left of that.
Three levels of 42 therefore hold 74,088 operations, which is more than there are ports:

    put a, put b, ... put z    ->    txn(put a, put b, ...), txn(...), txn(... put z)

Compares cannot be nested, since they guard the whole. But the many are always "this key does not
exist", for keys of one directory. The client reads that directory at a revision R, sees that they
hold, and sends one compare instead: no key of the directory was created after R. That also fails if
another key was created there meanwhile, and the API server then tries again, as after any lost
race.
"""

from collections import Counter
from collections.abc import Sequence
from typing import Final

from wherry.store.kv import (
    Compare,
    CompareTarget,
    NestedResult,
    NestedTxn,
    Op,
    OpResult,
    RangeResult,
    prefix_end,
)

MAX_OPS: Final = 128
_FAN_OUT: Final = MAX_OPS // 3


def is_too_large(compares: Sequence[Compare], success: Sequence[Op], failure: Sequence[Op]) -> bool:
    return max(len(compares), len(success), len(failure)) > MAX_OPS


def nest_ops(ops: Sequence[Op]) -> Sequence[Op]:
    """Return at most `_FAN_OUT` operations that do the same."""
    while len(ops) > _FAN_OUT:
        ops = [NestedTxn((), ops[at : at + _FAN_OUT]) for at in range(0, len(ops), _FAN_OUT)]
    return ops


def flatten_results(results: Sequence[OpResult], count: int) -> Sequence[OpResult]:
    """Return one result for each of the `count` operations that `nest_ops` was given."""
    while len(results) < count:
        groups = (each.results for each in results if isinstance(each, NestedResult))
        results = [result for group in groups for result in group]
    return results


def directory_to_fold(compares: Sequence[Compare]) -> bytes | None:
    """Return the directory with the most absent keys, if there are too many compares to nest."""
    counts = Counter(_key_directory(each.key) for each in compares if _requires_absence(each))
    return counts.most_common(1)[0][0] if counts and len(compares) > _FAN_OUT else None


def fold_compares(
    compares: Sequence[Compare], directory: bytes, found: RangeResult
) -> Sequence[Compare]:
    """Replace the compares for absent keys of `directory`, which has the keys `found`, by one."""
    absent = {
        c.key for c in compares if _requires_absence(c) and _key_directory(c.key) == directory
    }
    others = [each for each in compares if not (each.key in absent and _requires_absence(each))]
    if any(kv.key in absent for kv in found.kvs):
        return [*others, Compare(directory, CompareTarget.VERSION, "<", 0)]  # never holds
    unchanged = Compare(
        directory, CompareTarget.CREATE, "<", found.revision + 1, prefix_end(directory)
    )
    return [*others, unchanged]


def _requires_absence(compare: Compare) -> bool:
    is_zero = (compare.target, compare.op, compare.operand) == (CompareTarget.CREATE, "=", 0)
    return is_zero and compare.end is None and b"/" in compare.key


def _key_directory(key: bytes) -> bytes:
    return key[: key.rindex(b"/") + 1]
