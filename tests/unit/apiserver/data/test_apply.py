"""Server-side apply as a pure function: conflicts, shared fields, what is given up, and its
invariants.
"""

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from wherry.api.errors import ConflictError
from wherry.apiserver.apply import ManagedFieldsTracker, find_schema_errors
from wherry.apiserver.apply.field_diff import configured_fields
from wherry.apiserver.apply.fieldset import FieldSet, difference, iter_paths
from wherry.apiserver.apply.managed_fields import ANCIENT, MAX_UPDATERS, decode
from wherry.apiserver.apply.merge_strategies import merge_type_of
from wherry.apiserver.rest.query import manager_from_user_agent

DEPLOYMENT = ("apps", "v1", "Deployment")
NEW: dict[str, Any] = {"metadata": {}}
Object = dict[str, Any]


def tracker(manager: str, second: int = 0, subresource: str = "") -> ManagedFieldsTracker:
    return ManagedFieldsTracker(DEPLOYMENT, manager, f"2026-11-20T10:00:{second:02}Z", subresource)


def deployment(*containers: Object, **spec: Any) -> Object:
    obj: Object = {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "d"}}
    if containers:
        spec["template"] = {"spec": {"containers": list(containers)}}
    return {**obj, "spec": spec} if spec else obj


def apply(
    live: Object, manager: str, config: Object, *, force: bool = False, second: int = 0
) -> Object:
    """Apply, and return the object as it would be stored."""
    applied = tracker(manager, second).apply(live, config, force=force)
    metadata = {**applied.object["metadata"], "managedFields": applied.managed}
    return {**applied.object, "metadata": metadata}


def update(live: Object, manager: str, new: Object, second: int = 0, sent: Any = None) -> Object:
    entries = tracker(manager, second).fields_after_update(live, new, sent)
    return {**new, "metadata": {**new["metadata"], "managedFields": entries}}


def create(manager: str, obj: Object) -> Object:
    entries = tracker(manager).fields_after_create(obj)
    return {**obj, "metadata": {**obj["metadata"], "managedFields": entries}}


def owned(obj: Object, manager: str) -> FieldSet:
    """Return what a manager owns, whatever its operation."""
    found = [e["fieldsV1"] for e in obj["metadata"]["managedFields"] if e["manager"] == manager]
    assert len(found) <= 1
    return found[0] if found else {}


def test_apply_creates_the_object_and_owns_the_applied_fields() -> None:
    made = apply(NEW, "me", deployment(replicas=2))
    assert made["spec"] == {"replicas": 2}
    assert made["metadata"]["managedFields"] == [
        {
            "manager": "me",
            "operation": "Apply",
            "apiVersion": "apps/v1",
            "time": "2026-11-20T10:00:00Z",
            "fieldsType": "FieldsV1",
            "fieldsV1": {"f:spec": {"f:replicas": {}}},
        }
    ]


def test_apply_conflict_messages_match_kubernetes() -> None:
    live = create("kubectl-client-side-apply", deployment({"name": "c", "image": "a"}, replicas=1))
    with pytest.raises(ConflictError) as one:
        apply(live, "me", deployment(replicas=3))
    assert one.value.message == (
        'Apply failed with 1 conflict: conflict with "kubectl-client-side-apply" using apps/v1: '
        ".spec.replicas"
    )
    assert [c.to_dict() for c in one.value.causes] == [
        {
            "reason": "FieldManagerConflict",
            "message": 'conflict with "kubectl-client-side-apply" using apps/v1',
            "field": ".spec.replicas",
        }
    ]
    live = apply(live, "other", deployment(minReadySeconds=5))
    config = deployment({"name": "c", "image": "b"}, replicas=3, minReadySeconds=6)
    with pytest.raises(ConflictError) as several:
        apply(live, "me", config)
    assert several.value.message == (
        'Apply failed with 3 conflicts: conflicts with "kubectl-client-side-apply" using apps/v1:\n'
        "- .spec.replicas\n"
        '- .spec.template.spec.containers[name="c"].image\n'
        'conflicts with "other":\n'
        "- .spec.minReadySeconds"
    )


def test_a_subresource_is_named_in_the_conflict() -> None:
    live = create("kubectl", deployment(replicas=1))
    live = {**live, "metadata": {**live["metadata"]}}
    scaled = {**live, "spec": {"replicas": 2}}
    entries = tracker("autoscaler", subresource="scale").fields_after_update(live, scaled, None)
    scaled = {**scaled, "metadata": {**live["metadata"], "managedFields": entries}}
    with pytest.raises(ConflictError, match='"autoscaler" with subresource "scale" using apps/v1'):
        apply(scaled, "me", deployment(replicas=5))


def test_force_apply_takes_ownership_of_conflicting_fields() -> None:
    live = create("editor", deployment(replicas=1, minReadySeconds=1))
    taken = apply(live, "me", deployment(replicas=3), force=True)
    assert taken["spec"] == {"replicas": 3, "minReadySeconds": 1}
    assert owned(taken, "editor") == {"f:spec": {"f:minReadySeconds": {}}}
    assert owned(taken, "me") == {"f:spec": {"f:replicas": {}}}


def test_co_owned_field_survives_until_its_last_manager_drops_it() -> None:
    live = apply(NEW, "a", deployment(replicas=3))
    live = apply(live, "b", deployment(replicas=3))
    assert owned(live, "a") == owned(live, "b") == {"f:spec": {"f:replicas": {}}}
    live = apply(live, "a", deployment())
    assert live["spec"] == {"replicas": 3}
    live = apply(live, "b", deployment())
    assert "replicas" not in live.get("spec", {})


def test_list_item_no_longer_applied_is_removed_and_others_keep_order() -> None:
    live = apply(NEW, "a", deployment({"name": "x"}, {"name": "y"}))
    live = apply(live, "b", deployment({"name": "z"}))
    live = apply(live, "a", deployment({"name": "y"}))
    names = [c["name"] for c in live["spec"]["template"]["spec"]["containers"]]
    assert names == ["y", "z"]


def test_dropped_list_item_loses_others_fields_but_kept_items_do_not() -> None:
    """Who owns a field in an element does not own the element."""
    live = apply(NEW, "a", deployment({"name": "x", "image": "i"}, {"name": "y"}))
    edited = deployment({"name": "x", "image": "i", "tty": True}, {"name": "y", "tty": True})
    live = update(live, "editor", {**edited, "metadata": live["metadata"]})
    live = apply(live, "a", deployment({"name": "y"}))
    assert live["spec"]["template"]["spec"]["containers"] == [{"name": "y", "tty": True}]


def test_update_owns_the_fields_it_changes_and_disowns_removed_ones() -> None:
    live = apply(NEW, "a", deployment(replicas=3, minReadySeconds=1, paused=True), second=1)
    changed = {**deployment(replicas=4, minReadySeconds=1), "metadata": live["metadata"]}
    live = update(live, "editor", changed, second=2)
    assert owned(live, "a") == {"f:spec": {"f:minReadySeconds": {}}}
    assert owned(live, "editor") == {"f:spec": {"f:replicas": {}}}
    assert [e["time"][-3:-1] for e in live["metadata"]["managedFields"]] == ["01", "02"]


def test_managed_fields_time_changes_only_on_a_real_change() -> None:
    live = apply(NEW, "a", deployment(replicas=3), second=1)
    again = apply(live, "a", deployment(replicas=3), second=2)
    assert again == live
    same = update(live, "editor", live, second=3)
    assert same == live
    more = apply(live, "a", deployment(replicas=4), second=4)
    assert more["metadata"]["managedFields"][0]["time"] == "2026-11-20T10:00:04Z"


def test_unmanaged_objects_fields_belong_to_before_first_apply() -> None:
    live = deployment(replicas=1)
    assert tracker("editor").fields_after_update(live, deployment(replicas=2), None) == []
    with pytest.raises(
        ConflictError, match=r'"before-first-apply" using apps/v1: \.spec\.replicas'
    ):
        apply(live, "me", deployment(replicas=2))


def test_clients_may_overwrite_or_clear_managed_fields() -> None:
    live = create("editor", deployment(replicas=1))
    mine = [{**live["metadata"]["managedFields"][0], "manager": "renamed"}]
    renamed = update(live, "migration", live, sent=mine)
    assert [e["manager"] for e in renamed["metadata"]["managedFields"]] == ["renamed"]
    assert update(live, "x", live, sent=[{}])["metadata"]["managedFields"] == []
    for unreadable in (
        [],
        [{"manager": "x"}],
        [{**mine[0], "fieldsV1": {"bad": {}}}],
        "text",
        None,
    ):
        assert update(live, "x", live, sent=unreadable) == live


def test_excess_update_managers_are_merged_into_ancient_changes() -> None:
    live = create("m00", deployment(replicas=1))
    entries: list[Object] = []
    for number in range(1, MAX_UPDATERS + 5):
        labels = {f"l{each}": "x" for each in range(number)}
        metadata = {**live["metadata"], "labels": labels}
        live = update(live, f"m{number:02}", {**live, "metadata": metadata}, second=number)
        entries = live["metadata"]["managedFields"]
        assert len(entries) <= MAX_UPDATERS
    names = [e["manager"] for e in entries]
    assert names == [ANCIENT, *(f"m{n:02}" for n in range(6, 15))]
    every = set().union(*(set(iter_paths(e["fieldsV1"])) for e in entries))
    assert {p[-1] for p in every} == {"f:replicas", "f:labels", *(f"f:l{n}" for n in range(14))}


PORTS = '.spec.template.spec.containers[name="x"].ports'
KEYLESS = (
    'associative list with keys has an element that omits all key fields ["name"] '
    "(and doesn't have default values for any key fields)"
)


def with_ports(ports: Any) -> Object:
    return deployment({"name": "x", "ports": ports})


@pytest.mark.parametrize(
    ("config", "why"),
    [
        (deployment({"name": "x", "image": "i", "tty": True, "args": ["a"]}, replicas=1), []),
        (deployment(replicas=None, strategy=None), []),
        (
            deployment({"name": "x"}, {"name": "x"}),
            ['.spec.template.spec.containers: duplicate entries for key [name="x"]'],
        ),
        (
            with_ports([{"containerPort": 80}, {"containerPort": 80, "protocol": "TCP"}]),
            [f'{PORTS}: duplicate entries for key [containerPort=80,protocol="TCP"]'],
        ),
        (with_ports([{"containerPort": 80}, {"containerPort": 80, "protocol": "UDP"}]), []),
        (
            with_ports([{"name": "y"}, None, 3]),
            [
                f"{PORTS}: element 1: associative list with keys may not have a null element",
                f"{PORTS}: element 2: associative list with keys may not have non-map elements",
            ],
        ),
        (
            deployment({"image": "a"}, {"image": "b"}),
            ['.spec.template.spec.containers: duplicate entries for key [name=""]'],
        ),
        (
            with_ports({"a": [1, True, None]}),
            [f"{PORTS}: expected list, got &{{map[a:[1 true <nil>]]}}"],
        ),
        (
            deployment(replicas="3", paused="no"),
            [
                ".spec.replicas: expected numeric (int or float), got string",
                ".spec.paused: expected boolean, got &{no}",
            ],
        ),
        (
            deployment({"name": "x", "image": 1, "args": [True]}),
            [
                (
                    '.spec.template.spec.containers[name="x"].image: '
                    "expected string, got &value.valueUnstructured{Value:1}"
                ),
                (
                    '.spec.template.spec.containers[name="x"].args[0]: '
                    "expected string, got &value.valueUnstructured{Value:true}"
                ),
            ],
        ),
        (
            deployment({"name": "x", "foo": 1}),
            ['.spec.template.spec.containers[name="x"].foo: field not declared in schema'],
        ),
        (
            deployment(strategy={"rollingUpdate": {"maxSurge": 1, "maxUnavailable": []}}),
            [".spec.strategy.rollingUpdate.maxUnavailable: expected any scalar, got &{[]}"],
        ),
        (
            {"metadata": [1], "spec": "x"},
            [".metadata: expected map, got &{[1]}", ".spec: expected map, got &{x}"],
        ),
        (
            {"metadata": {"labels": {"a.b": 1.5}, "finalizers": [{}]}},
            [
                ".metadata.labels.a.b: expected string, got &value.valueUnstructured{Value:1.5}",
                (
                    ".metadata.finalizers: element 0: associative list without keys has an element "
                    "that's a map type"
                ),
            ],
        ),
    ],
)
def test_apply_configuration_with_wrong_types_is_rejected(config: Object, why: list[str]) -> None:
    assert find_schema_errors(config, DEPLOYMENT) == why


def test_associative_list_item_needs_a_key_or_its_default() -> None:
    found = find_schema_errors({"secrets": [{}]}, ("", "v1", "ServiceAccount"))
    assert found == [f".secrets: element 0: {KEYLESS}"]


def test_kubectl_takes_over_its_client_side_applied_fields_without_conflict() -> None:
    """What its annotation says and nobody has changed since is the same user's."""
    annotation = '{"metadata":{"annotations":{},"name":"d"},"spec":{"replicas":1,"paused":true}}'
    key = "kubectl.kubernetes.io/last-applied-configuration"
    obj = deployment(replicas=1, paused=True)
    obj = {**obj, "metadata": {"name": "d", "annotations": {key: annotation}}}
    live = create("kubectl-client-side-apply", obj)
    taken = apply(live, "kubectl", deployment(replicas=2))
    assert taken["spec"]["replicas"] == 2
    assert '"replicas":2' in taken["metadata"]["annotations"][key]
    with pytest.raises(ConflictError):
        apply(live, "somebody", deployment(replicas=2))
    edited = update(live, "editor", {**live, "spec": {"replicas": 7, "paused": True}})
    with pytest.raises(ConflictError, match=r'"editor" using apps/v1: \.spec\.replicas'):
        apply(edited, "kubectl", deployment(replicas=2))


@pytest.mark.parametrize(
    ("agent", "name"),
    [
        ("kubectl/v1.33.1 (linux/amd64) kubernetes/8adc0f0", "kubectl"),
        ("OpenAPI-Generator/33.1.0/python", "OpenAPI-Generator"),
        ("", "unknown"),
        ("x" * 200, "x" * 128),
    ],
)
def test_default_field_manager_is_derived_from_the_user_agent(agent: str, name: str) -> None:
    assert manager_from_user_agent(agent) == name


# -- invariants ---------------------------------------------------------------------------------

names = st.sampled_from(["a", "b", "c"])
containers = st.lists(
    st.fixed_dictionaries(
        {"name": names},
        optional={"image": names, "tty": st.booleans(), "args": st.lists(names, max_size=2)},
    ),
    unique_by=lambda c: c["name"],
    max_size=3,
)


@st.composite
def configs(draw: st.DrawFn) -> Object:
    spec = draw(
        st.fixed_dictionaries({}, optional={"replicas": st.integers(0, 2), "paused": st.booleans()})
    )
    obj = deployment(*draw(containers), **spec)
    if labels := draw(st.dictionaries(names, names, max_size=2)):
        obj["metadata"]["labels"] = labels
    if finalizers := draw(st.lists(names.map("x/{}".format), unique=True, max_size=2)):
        obj["metadata"]["finalizers"] = finalizers
    return obj


writes = st.tuples(st.sampled_from(["alice", "bob", "carol"]), configs(), st.booleans())


def history(steps: list[tuple[str, Object, bool]]) -> Object:
    live = NEW
    for manager, config, forced in steps:
        try:
            live = apply(live, manager, config, force=forced)
        except ConflictError:
            continue
    return live


def leaves(obj: Object) -> dict[tuple[str, ...], Any]:
    """Return what stands at each path that a configuration can own."""
    found: dict[tuple[str, ...], Any] = {}
    for path in iter_paths(configured_fields(obj, merge_type_of(DEPLOYMENT))):
        found[path] = _at(obj, path)
    return found


def _at(value: Any, path: tuple[str, ...]) -> Any:
    for step in path:
        if step.startswith("f:"):
            value = value[step[2:]]
        elif step.startswith("k:"):
            value = (
                next(item for item in value if f'k:{{"name":"{item["name"]}"}}' == step)["name"]
                if step == path[-1]
                else next(i for i in value if f'k:{{"name":"{i["name"]}"}}' == step)
            )
        else:
            value = step
    return value


@given(st.lists(writes, max_size=6), st.sampled_from(["alice", "bob"]), configs())
def test_applier_owns_the_applied_fields_and_the_object_has_their_values(
    before: list[tuple[str, Object, bool]], manager: str, config: Object
) -> None:
    live = history(before)
    after = apply(live, manager, config, force=True)
    said = configured_fields(config, merge_type_of(DEPLOYMENT))
    assert owned(after, manager) == said
    shown = leaves(after)
    for path, value in leaves(config).items():
        assert shown[path] == value
    everything = set(iter_paths(configured_fields(after, merge_type_of(DEPLOYMENT))))
    for entry in after["metadata"]["managedFields"]:
        assert not {
            p for p in iter_paths(entry["fieldsV1"]) if p not in everything and p[-1] != "f:args"
        } - {p for p in iter_paths(entry["fieldsV1"]) if _is_container(p)}


def _is_container(path: tuple[str, ...]) -> bool:
    return path[-1] in ("f:labels", "f:finalizers", "f:containers", "f:template", "f:spec")


@given(st.lists(writes, max_size=6), st.sampled_from(["alice", "bob"]), configs())
def test_apply_without_force_changes_no_other_managers_fields(
    before: list[tuple[str, Object, bool]], manager: str, config: Object
) -> None:
    live = history(before)
    try:
        after = apply(live, manager, config)
    except ConflictError:
        return
    was = leaves(live)
    now = leaves(after)
    for entry in live["metadata"].get("managedFields", []):
        if entry["manager"] != manager:
            assert owned(after, entry["manager"]) == entry["fieldsV1"]
            for path in iter_paths(entry["fieldsV1"]):
                assert now[path] == was[path]


@given(st.lists(writes, max_size=6), st.sampled_from(["alice", "bob"]), configs())
def test_applying_twice_is_applying_once(
    before: list[tuple[str, Object, bool]], manager: str, config: Object
) -> None:
    once = apply(history(before), manager, config, force=True, second=1)
    assert apply(once, manager, config, second=2) == once


@given(st.lists(writes, max_size=6), configs(), configs())
def test_field_dropped_from_apply_is_removed_unless_another_manager_owns_it(
    before: list[tuple[str, Object, bool]], first: Object, second: Object
) -> None:
    live = apply(history(before), "alice", first, force=True)
    after = apply(live, "alice", second, force=True)
    given_up = difference(owned(live, "alice"), owned(after, "alice"))
    others: set[tuple[str, ...]] = set()
    for entry in after["metadata"]["managedFields"]:
        if entry["manager"] != "alice":
            others |= set(iter_paths(entry["fieldsV1"]))
    shown = leaves(after)
    for path in iter_paths(given_up):
        kept_by_others = path in others
        if not any(other[: len(path)] == path for other in others):
            assert path not in shown
        elif kept_by_others:
            assert path in shown


@given(st.lists(writes, min_size=1, max_size=6), configs(), st.sampled_from(["eve", "alice"]))
def test_an_update_leaves_each_changed_field_with_one_owner(
    before: list[tuple[str, Object, bool]], new: Object, manager: str
) -> None:
    live = history(before)
    if not live["metadata"].get("managedFields"):
        return
    after = update(live, manager, {**new, "metadata": {**new["metadata"]}})
    was = leaves(live)
    now = leaves(after)
    entries = decode(after["metadata"]["managedFields"]) or {}
    for path, value in now.items():
        owners = [o for o in entries.values() if path in set(iter_paths(o.fields))]
        if was.get(path) != value:
            assert [(o.manager.name, o.manager.operation) for o in owners] == [(manager, "Update")]
    for each in entries.values():
        for path in iter_paths(each.fields):
            assert path in now or _is_container(path) or path[-1] == "f:args"


@given(st.lists(writes, min_size=1, max_size=6), configs())
def test_force_takes_differing_fields_and_shares_equal_ones(
    before: list[tuple[str, Object, bool]], config: Object
) -> None:
    live = history(before)
    after = apply(live, "eve", config, force=True)
    was = leaves(live)
    now = leaves(after)
    for entry in live["metadata"].get("managedFields", []):
        kept = set(iter_paths(owned(after, entry["manager"]) or {}))
        for path in iter_paths(entry["fieldsV1"]):
            if path in was and now.get(path) == was[path]:
                assert path in kept, "it was taken away though nothing changed"
            elif path in was and path in set(iter_paths(owned(after, "eve"))):
                assert path not in kept, "two own a field that one of them changed"
