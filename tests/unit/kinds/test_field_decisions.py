"""No field of a new Kubernetes version is accepted unnoticed."""

from copy import deepcopy

import pytest

from schemalib.undecided import KINDS, find_undecided, read_names
from wherry.api import kinds
from wherry.kinds.catalogue import get_field_warnings
from wherry.kinds.schema import Definitions
from wherry.kinds.schema.decisions import DECISIONS, ActedOn, OnlyStored
from wherry.kinds.schema.field_warnings import FieldWarnings

DEFINITIONS = Definitions.load()
UPSTREAM_KINDS = [words[0] for words in read_names(KINDS)]


def undecided(types, kind_names, decisions):
    acted_on = [name for name, each in decisions.items() if isinstance(each, ActedOn)]
    return find_undecided(types, kind_names, decisions, acted_on)


def test_every_kind_and_field_is_in_the_baseline_or_decided():
    found = undecided(DEFINITIONS.types, UPSTREAM_KINDS, DECISIONS)
    if found:
        pytest.fail("decide in kinds/schema/decisions.py:\n" + "\n".join(found), pytrace=False)


@pytest.mark.parametrize("name", DECISIONS)
def test_decision_names_an_existing_kind_or_field(name):
    definition, _, field = f"io.k8s.{name}".rpartition(".")
    assert name in UPSTREAM_KINDS or field in DEFINITIONS.types[definition]["properties"]


@pytest.mark.parametrize(
    ("decisions", "expected"),
    [
        ({}, "api.core.v1.PodSpec.sail"),
        ({"api.core.v1.PodSpec.sail": OnlyStored("no wind")}, None),
        ({"api.core.v1.PodSpec.sail": ActedOn("agent")}, "api.core.v1.Sail.area"),
    ],
)
def test_new_kinds_and_fields_are_listed(decisions, expected):
    types = deepcopy(DEFINITIONS.types)
    types["io.k8s.api.core.v1.PodSpec"]["properties"]["sail"] = {"$ref": "io.k8s.api.core.v1.Sail"}
    types["io.k8s.api.core.v1.Sail"] = {"properties": {"area": {"type": "integer"}}}
    before = undecided(DEFINITIONS.types, [], {})
    found = undecided(types, ["v1/Pod", "v1/Boat"], decisions)
    assert set(found) - set(before) == {"v1/Boat", expected} - {None}


def test_warnings_come_from_the_decisions():
    warnings = FieldWarnings(
        DEFINITIONS,
        {
            "api.resource.v1.DeviceAttribute.bool": OnlyStored("nothing selects by it"),
            "api.resource.v1.Device.name": ActedOn("scheduler"),
        },
    )
    devices = [{"name": "a"}, {"attributes": {"fast": {"bool": False}, "size": {"int": 1}}}]
    assert warnings.for_object(kinds.RESOURCE_SLICE, {"spec": {"devices": devices}}) == [
        "spec.devices[1].attributes.fast.bool: has no effect: nothing selects by it"
    ]


def test_dropped_field_of_a_lease_gets_a_warning():
    assert get_field_warnings().for_object(kinds.LEASE, {"spec": {"preferredHolder": "a"}}) == [
        "spec.preferredHolder: dropped, the feature gate CoordinatedLeaderElection is off"
    ]
