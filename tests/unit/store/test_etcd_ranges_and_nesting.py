"""The limit of a sorted range, and the results of a transaction that was too large for etcd."""

import pytest

from wherry.store.etcd.large_transaction import flatten_results
from wherry.store.etcd.messages import filter_sort_and_limit, rpc_pb2
from wherry.store.kv import KeyValue, PutResult, RangeResult


@pytest.mark.parametrize(
    ("limit", "keys", "more"),
    [(0, [b"b", b"a"], False), (1, [b"b"], True), (2, [b"b", b"a"], False)],
)
def test_sorted_range_has_more_only_if_its_limit_cut_it(limit, keys, more):
    request = rpc_pb2.RangeRequest(limit=limit, sort_order=rpc_pb2.RangeRequest.DESCEND)
    stored = [KeyValue(key, b"", 1, 1, 1) for key in (b"a", b"b")]
    found = filter_sort_and_limit(request, RangeResult(1, stored, 2, False))
    assert [each.key for each in found.kvs] == keys
    assert found.more == more


def test_results_of_a_transaction_that_was_not_nested_stay_as_they_are():
    results = [PutResult(None)]
    assert flatten_results(results, 1) == results
