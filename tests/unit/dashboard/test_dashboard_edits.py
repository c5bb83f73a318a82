"""The decisions behind the dashboard's form, editor and buttons."""

import copy

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from wherry.api.errors import BadRequestError
from wherry.api.kinds import DEPLOYMENT
from wherry.api.yaml_text import decode_all, encode_all
from wherry.dashboard.actions import action_requests
from wherry.dashboard.actions.manifests import DeployForm, objects_from_form, objects_from_yaml
from wherry.dashboard.actions.merge import merge_edit, to_editor_yaml, without_server_fields

READ = {
    "apiVersion": "apps/v1",
    "kind": "Deployment",
    "metadata": {"name": "web", "namespace": "shop", "uid": "1", "resourceVersion": "5"},
    "spec": {"replicas": 2, "containers": [{"name": "a", "image": "a:1", "args": ["x"]}]},
    "status": {"replicas": 2},
}
GONE = object()


def changed(obj: dict, changes: dict) -> dict:
    obj = copy.deepcopy(obj)
    for path, value in changes.items():
        *parents, last = [int(key) if key.isdecimal() else key for key in path.split(".")]
        parent = obj
        for key in parents:
            parent = parent[key] if isinstance(parent, list) else parent.setdefault(key, {})
        parent[last] = value
        if value is GONE:
            del parent[last]
    return obj


IMAGE = "spec.containers.0.image"
ARGS = "spec.containers.0.args"
MERGES = {
    "other fields": ({IMAGE: "a:2"}, {"spec.replicas": 5, "status.replicas": 5}, []),
    "the same container": ({IMAGE: "a:2"}, {ARGS: ["y"]}, []),
    "the same value": ({IMAGE: "a:2"}, {IMAGE: "a:2"}, []),
    "both begin the labels": ({"metadata.labels.a": "1"}, {"metadata.labels.b": "2"}, []),
    "a removal": ({ARGS: GONE}, {"spec.replicas": 5}, []),
    "true is not 1": ({"spec.replicas": True}, {"spec.replicas": 1}, ["spec.replicas"]),
    "one field": ({IMAGE: "a:2"}, {IMAGE: "a:3"}, ["spec.containers[a].image"]),
    "a list without names": ({ARGS: ["x", "y"]}, {ARGS: ["z"]}, ["spec.containers[a].args"]),
    "changed and removed": ({ARGS: ["y"]}, {ARGS: GONE}, ["spec.containers[a].args"]),
    "removed and changed": ({ARGS: GONE}, {ARGS: ["y"]}, ["spec.containers[a].args"]),
}


@pytest.mark.parametrize(("mine", "theirs", "conflicts"), MERGES.values(), ids=MERGES)
def test_an_edit_keeps_what_others_changed_or_names_the_conflict(mine, theirs, conflicts) -> None:
    current = changed(READ, theirs | {"metadata.resourceVersion": "9"})
    merged, found = merge_edit(
        READ, to_editor_yaml(without_server_fields(changed(READ, mine))), current
    )
    assert merged == changed(current, mine)
    assert [sentence.partition(":")[0] for sentence in found] == conflicts


@pytest.mark.parametrize(
    ("mine", "theirs", "message"),
    [
        ({"metadata.name": "other"}, {}, "changes one object"),
        ({"metadata.namespace": GONE}, {}, "changes one object"),
        ({"status.replicas": 7}, {}, "does not change the status"),
        ({}, {"metadata.uid": "2"}, "another one has its name"),
    ],
)
def test_edit_is_rejected_if_the_object_identity_changed(mine, theirs, message) -> None:
    with pytest.raises(BadRequestError, match=message):
        merge_edit(READ, to_editor_yaml(changed(READ, mine)), changed(READ, theirs))


@given(st.text(st.characters(exclude_categories=["Cs"])))
@example("y")
@example("1e3")
@example("a\x85b")
@example(" a\r\n\n")
def test_editor_yaml_round_trips(text: str) -> None:
    value = {"key": text, text[:50]: [text]}
    assert decode_all(encode_all([value], allow_unicode=True))[0].value == value


def test_the_form_makes_a_deployment_and_its_service() -> None:
    form = DeployForm(" web ", "nginx", "shop", "3", "80", command="sh -c 'echo a b'", cpu="1")
    form.environment = "A=x=y\r\n\nB="
    deployment, service = objects_from_form(form)
    assert deployment["spec"]["template"]["spec"]["containers"] == [
        {
            "name": "web",
            "image": "nginx",
            "command": ["sh", "-c", "echo a b"],
            "env": [{"name": "A", "value": "x=y"}, {"name": "B", "value": ""}],
            "ports": [{"containerPort": 80}],
            "resources": {"requests": {"cpu": "1"}},
        }
    ]
    assert service["spec"]["selector"] == deployment["spec"]["template"]["metadata"]["labels"]


@pytest.mark.parametrize(
    "bad",
    [{"name": " "}, {"replicas": "-1"}, {"port": "²"}, {"command": "a '"}, {"environment": "A"}],
    ids=str,
)
def test_form_rejects_invalid_input(bad) -> None:
    with pytest.raises(BadRequestError):
        objects_from_form(
            DeployForm(**{"name": "web", "image": "nginx", "namespace": "shop"} | bad)
        )


def test_last_duplicate_json_key_wins() -> None:
    text = '{"apiVersion": "v1", "kind": "Pod", "kind": "Secret", "metadata": {"name": "a"}}'
    assert [each["kind"] for each in objects_from_yaml(text)] == ["Secret"]


def test_yaml_input_accepts_list_kind_bom_and_crlf() -> None:
    items = "- {apiVersion: v1, kind: Pod, metadata: {name: a}}\r\n"
    items += "- {apiVersion: v1, kind: Namespace, metadata: {name: b}}\r\n"
    objects = objects_from_yaml(f"\ufeff---\r\n---\r\nkind: List\r\nitems:\r\n{items}")
    assert [each["kind"] for each in objects] == ["Namespace", "Pod"]


@pytest.mark.parametrize(
    "text",
    [
        "",
        "words",
        "a: [",
        "{apiVersion: v1, kind: Pod}",
        "{apiVersion: v1, kind: Pod, metadata: {name: 5}}",
        "{apiVersion: v1, kind: Pod, metadata: {name: a/exec}}",
        "{apiVersion: v1, kind: Pod, metadata: {name: a, namespace: ..}}",
        "{apiVersion: 'v1/nodes/a/proxy', kind: Pod, metadata: {name: a}}",
        "{apiVersion: v1, kind: Pod, metadata: {name: a, name: b}}",
    ],
)
def test_yaml_that_is_no_object_is_refused(text: str) -> None:
    with pytest.raises(BadRequestError):
        objects_from_yaml(text)


def test_kubectl_command_is_quoted_with_user_flags_before_the_double_dash() -> None:
    line = action_requests.format_command_line(
        ["--context=a b"], ["exec", "$(x)", "--", "sh"], "EOF\n$y\n"
    )
    assert line == "kubectl exec '$(x)' '--context=a b' -- sh <<'EOF_'\nEOF\n$y\nEOF_"


def test_a_paused_deployment_is_not_restarted() -> None:
    with pytest.raises(BadRequestError, match="paused"):
        action_requests.restart_request(DEPLOYMENT, changed(READ, {"spec.paused": True}), 0)


@pytest.mark.parametrize(
    ("changes", "stays", "needs"),
    [
        ({}, False, ()),
        ({"metadata.ownerReferences.0.kind": "DaemonSet"}, True, ()),
        ({"metadata.annotations": {"kubernetes.io/config.mirror": "x"}}, True, ()),
        ({"metadata.ownerReferences": GONE}, False, (action_requests.FORCE,)),
        ({"metadata.ownerReferences": GONE, "status.phase": "Failed"}, False, ()),
        ({"spec.volumes": [{"emptyDir": {}}]}, False, (action_requests.EMPTY_DIR,)),
    ],
    ids=["owned", "daemon", "static", "bare", "finished", "emptyDir"],
)
def test_drain_classifies_pods_as_kubectl_does(changes, stays, needs) -> None:
    pod = {"metadata": {"ownerReferences": [{"kind": "Job", "controller": True}]}, "spec": {}}
    judged = action_requests.decide_drain(changed(pod, changes))
    assert (bool(judged.stays), judged.needs) == (stays, needs)


@pytest.mark.parametrize(("orphan", "policy"), [(True, "Orphan"), (False, "Background")])
def test_delete_with_keep_pods_option_uses_orphan_propagation(orphan: bool, policy: str) -> None:
    plan = action_requests.delete_request(DEPLOYMENT, READ, orphan=orphan)
    assert plan.body == {"preconditions": {"uid": "1"}, "propagationPolicy": policy}
    assert ("--cascade=orphan" in plan.arguments) is orphan


def test_scaling_takes_only_a_whole_number() -> None:
    assert action_requests.scale_request(DEPLOYMENT, READ, " 0 ").body["spec"] == {"replicas": 0}
    for typed in ("", "-1", "1.5", "\N{ARABIC-INDIC DIGIT THREE}", "1" * 10):
        with pytest.raises(BadRequestError, match="whole number"):
            action_requests.scale_request(DEPLOYMENT, READ, typed)
