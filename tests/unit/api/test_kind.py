"""`Kind` has its own comparison, which must see every field."""

from dataclasses import fields, replace

import pytest

from wherry.api.kinds import POD, Kind


@pytest.mark.parametrize("field", [field.name for field in fields(Kind)])
def test_kinds_that_differ_in_one_field_are_not_equal(field):
    assert replace(POD, **{field: False if field == "namespaced" else "other"}) != POD


def test_copy_of_a_kind_is_the_same_key():
    assert {POD: 1}[replace(POD)] == 1
    assert POD != "pods"
