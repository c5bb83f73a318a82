"""A stack has the files, the isolation and the secrecy that it has under Docker."""

import base64
import json

import pytest

from support.compose_model import LOCAL, bind, named, pod, stack_of, workload
from wherry.api.volumes.container_files import OVERWRITE, ImageFacts, Inspection, parse_rules
from wherry.stack import file_checks
from wherry.stack.model import LocalFile, OutsidePath
from wherry.stack.node_checks import unable_node_errors
from wherry.stack.progress import exposing_revisions, replacement_patch
from wherry.stack.storage_changes import find_storage_changes, storage_summary

DATABASE = {"images": {"a": ImageFacts(("/data",))}}


def rules(stack):
    return parse_rules(stack.workloads[0].annotations)["a"]


def visible(stack):
    """Return what the role `view` reads."""
    return json.dumps([obj for obj in stack.manifests() if obj["kind"] != "Secret"])


def variables(stack):
    found = {}
    for entry in pod(stack)["containers"][0]["env"]:
        source = entry["valueFrom"]["secretKeyRef"]
        text = named(stack, "Secret")[source["name"]]["data"][source["key"]]
        found[entry["name"]] = base64.b64decode(text).decode()
    return found


def as_earlier_release(stack):
    old = json.loads(json.dumps(workload(stack)))
    old["spec"]["template"]["metadata"]["annotations"] = {}
    return old


@pytest.mark.parametrize(
    "keys",
    [
        {"environment": {"A": "hunter2"}},
        {"command": ["--password", "hunter2"]},
        {"healthcheck": {"test": ["CMD", "ping", "hunter2"]}},
        {"healthcheck": {"test": ["CMD-SHELL", "hunter2"]}},
        {"configs": [{"source": "c"}]},
        bind("/p/key", read_only=True),
        bind("/p/key"),
    ],
)
def test_viewers_read_no_variable_and_no_file(keys):
    stack = stack_of(
        {"a": keys},
        local={"/p/key": LocalFile(b"hunter2")},
        more={"interpolated": {"hunter2"}},
        configs={"c": {"content": "hunter2"}},
    )
    assert stack.refusals == []
    assert "hunter2" not in visible(stack)
    assert not named(stack, "ConfigMap")


def test_variables_arrive_as_they_are():
    given = {"A": "$(B) $$", "a:b[0]": "", "..c": "\n"}
    assert variables(stack_of({"a": {"environment": given | {"B": None}}})) == given


def test_a_viewer_cannot_test_a_guess_against_the_name_of_a_secret():
    one, other = (stack_of({"a": {"environment": {"A": "1"}}}, more={"salt": it}) for it in "xy")
    assert pod(one) != pod(other)


@pytest.mark.parametrize(("shell", "refused"), [(True, False), (False, True)])
def test_a_health_check_with_a_variable_needs_a_shell(shell, refused):
    more = {"interpolated": {"-pw"}, "images": {"a": ImageFacts(shell=shell)}}
    stack = stack_of({"a": {"healthcheck": {"test": ["CMD", "a b", "-pw"]}}}, more=more)
    command = pod(stack)["containers"][0]["readinessProbe"]["exec"]["command"]
    assert command == ["/bin/sh", "-c", "exec 'a b' \"$$WHERRY_WORD_0\""]
    assert variables(stack) == {"WHERRY_WORD_0": "-pw"}
    assert bool(stack.refusals) == refused


def test_only_revisions_of_an_earlier_release_with_values_are_deleted():
    stack = stack_of({"a": {"environment": {"A": "1"}}})
    old = as_earlier_release(stack)
    plain = as_earlier_release(stack_of({"a": {}}))
    found = exposing_revisions([workload(stack), old, {"data": old}, plain])
    assert found == [old, {"data": old}]


def admits(stack, labels, *, namespace="other", namespace_labels=(), port=5432):
    """Read the policy of the service `a` as a node would."""
    of_namespace = {"kubernetes.io/metadata.name": namespace, **dict(namespace_labels)}

    def matches(peer):
        spaces = peer.get("namespaceSelector", {}).get("matchLabels")
        here = spaces.items() <= of_namespace.items() if spaces else namespace == stack.name
        return here and peer["podSelector"]["matchLabels"].items() <= labels.items()

    return any(
        ("from" not in rule or any(map(matches, rule["from"])))
        and ("ports" not in rule or port in [it["port"] for it in rule["ports"]])
        for rule in named(stack, "NetworkPolicy")["a"]["spec"]["ingress"]
    )


def labels_of(stack, name="a"):
    return workload(stack, name)["spec"]["template"]["metadata"]["labels"]


def test_a_pod_of_another_namespace_is_kept_out_whatever_its_labels():
    stack = stack_of({"a": {}, "b": {}, "c": {"network_mode": "bridge"}})
    assert admits(stack, labels_of(stack, "b"), namespace="s")
    assert not admits(stack, labels_of(stack, "c"), namespace="s")
    assert not admits(stack, labels_of(stack, "b"))


def test_stacks_that_name_one_network_admit_each_other():
    stack = stack_of({"a": {}})
    networks = {"default": {"name": "s_default", "external": True}}
    joiner = stack_of({"a": {}}, networks=networks)
    assert admits(stack, labels_of(joiner), namespace_labels=dict.fromkeys(joiner.joins, "true"))
    guest = stack_of({"a": {}}, networks={"default": {"name": "shop_back", "external": True}})
    assert admits(guest, labels_of(guest), namespace="shop")
    assert not admits(guest, labels_of(guest))
    assert not admits(guest, {}, namespace="shop")


@pytest.mark.parametrize(
    ("port", "internal", "is_open"),
    [
        ({"published": "8080"}, False, True),
        ({}, False, True),
        ({"published": "8080", "host_ip": "192.0.2.1"}, False, True),
        ({"published": "8080", "host_ip": "127.0.0.1"}, False, False),
        ({"published": "8080"}, True, False),
    ],
)
def test_only_a_port_that_docker_publishes_is_open_to_all(port, internal, is_open):
    networks = {"default": {"internal": internal}}
    stack = stack_of({"a": {"ports": [{"target": 80, **port}]}}, networks=networks)
    assert admits(stack, {}, port=80) == is_open
    assert not admits(stack, {}, port=81)
    assert not (internal and "a-published" in named(stack, "Service"))


def test_the_ingress_reaches_only_the_port_of_the_https_label():
    stack = stack_of({"a": {"labels": {"wherry.io/https": "a.example.com:80"}}})
    ingress = {"app.kubernetes.io/name": "wherry-ingress"}
    assert admits(stack, ingress, namespace="kube-system", port=80)
    assert not admits(stack, ingress, namespace="kube-system", port=81)
    assert not admits(stack, ingress, port=80)


@pytest.mark.parametrize(
    "network",
    [{"driver": "macvlan"}, {"driver_opts": {"com.docker.network.bridge.enable_icc": "false"}}],
)
def test_a_network_that_would_connect_other_peers_is_refused(network):
    (only,) = stack_of({"a": {}}, networks={"default": network}).refusals
    assert only.startswith("networks.default.driver")


@pytest.mark.parametrize(("more", "seeded"), [({}, ("/t",)), ({"nocopy": True}, ())])
def test_a_volume_is_seeded_from_the_image(more, seeded):
    mount = {"type": "volume", "source": "v", "target": "/t", "volume": more}
    assert rules(stack_of({"a": {"volumes": [mount]}}, volumes={"v": {}})).seed == seeded


@pytest.mark.parametrize(
    ("keys", "claims"),
    [({}, 1), ({"tmpfs": ["/data/"]}, 0), (bind("/p/conf", target="/data", read_only=True), 0)],
)
def test_an_images_volume_gets_a_pvc_unless_it_is_mounted(keys, claims):
    assert len(named(stack_of({"a": keys}, more=DATABASE), "PersistentVolumeClaim")) == claims


def test_a_deploy_remembers_the_images_volumes():
    template = workload(stack_of({"a": {}}, more=DATABASE))["spec"]["template"]
    assert file_checks.recorded_images([template]) == DATABASE["images"]


def test_files_in_a_container_of_an_earlier_release_refuse_the_deploy_until_they_are_imported():
    outer = {"a": bind("/p/data", target="/")}
    stack = stack_of(outer, more=DATABASE)
    status = {"containerStatuses": [{"name": "a", "state": {"running": {}}}]}
    pods = [{"metadata": {"name": "a-1"}, "spec": {"nodeName": "n1"}, "status": status}]
    (only,) = file_checks.unsaved_volume_errors(stack, pods, (), ())
    assert "the files of /data are in its container" in only
    assert not [*file_checks.unsaved_volume_errors(stack, pods, stack.image_volumes, ())]
    assert not [*file_checks.unsaved_volume_errors(stack, pods, (), ["a"])]
    assert find_storage_changes(stack, [as_earlier_release(stack_of(outer))], (), ()) == []
    assert find_storage_changes(stack, [workload(stack_of(outer))], (), ())


def test_a_writable_file_of_an_earlier_release_becomes_a_pvc_unasked():
    old = as_earlier_release(stack_of({"a": bind("/p/app.conf", read_only=True)}))
    assert find_storage_changes(stack_of({"a": bind("/p/app.conf")}), [old], (), ()) == []


@pytest.mark.parametrize(
    ("before", "after", "is_refused"),
    [
        (bind("/p/data"), {"a": bind("/p/conf")}, True),
        (bind("/p/app.conf", read_only=True), {"a": bind("/p/data")}, True),
        (bind("/p/app.conf", read_only=True), {"a": {}}, False),
        (bind("/p/data"), {"b": {}}, False),
    ],
)
def test_other_edits_of_an_earlier_release_are_checked_as_usual(before, after, is_refused):
    old = as_earlier_release(stack_of({"a": before}))
    assert bool(find_storage_changes(stack_of(after), [old], (), ())) == is_refused


def test_an_images_volume_is_no_change_for_another_service_of_an_earlier_release():
    stack = stack_of({"a": {}, "b": {}}, more={"images": {"b": ImageFacts(("/data",))}})
    assert find_storage_changes(stack, [as_earlier_release(stack_of({"a": {}}))], (), ()) == []


@pytest.mark.parametrize(("source", "copies"), [("/p/conf", 1), ("/p/empty", 1), ("/p/data", 0)])
def test_a_pvc_follows_a_folder_of_the_project_unless_that_is_missing(source, copies):
    assert len(rules(stack_of({"a": bind(source)})).copies) == copies


def test_a_conflict_refuses_the_deploy_unless_one_of_its_services_may_overwrite():
    stack = stack_of({"a": bind("/p/conf"), "b": bind("/p/conf"), "c": {}})
    answers = {"a": Inspection(conflicts={rules(stack).copies[0].source: ["x.conf"]})}
    (only,) = file_checks.conflict_errors(stack, answers, ["c"])
    assert "another version of x.conf than ./conf" in only
    assert file_checks.conflict_errors(stack, answers, ["b"]) == []
    file_checks.mark_overwrites(stack, ["b"])
    marks = [it.annotations.get(OVERWRITE) for it in stack.workloads]
    assert marks == [*named(stack, "Secret"), *named(stack, "Secret"), None]


@pytest.mark.parametrize(
    ("keys", "text", "kept"),
    [({}, b"2", True), ({"image": "y"}, b"2", False), ({"labels": {"a": "b"}}, b"1", False)],
)
def test_only_a_pod_that_docker_would_keep_is_asked_for_its_own_files(keys, text, kept):
    mount = bind("/p/f", read_only=True)
    old = workload(stack_of({"a": mount}, local={"/p/f": LocalFile(b"1")}))
    new = stack_of({"a": mount | keys}, local={"/p/f": LocalFile(text)})
    running = old["spec"]["template"] | {"status": {"phase": "Running"}}
    found = file_checks.pods_that_docker_keeps(new, {("Deployment", "a"): old}, [running])
    assert found == ([running] if kept else [])


def test_a_key_without_an_effect_replaces_no_pod():
    old, new = (workload(stack_of({"a": {"labels": {"a": it}}})) for it in "12")
    assert replacement_patch(new, old)["spec"]["template"] == old["spec"]["template"]


def test_a_filled_folder_outside_the_project_has_to_be_imported():
    stack = stack_of({"a": bind("/srv")}, local=LOCAL | {"/srv": OutsidePath("folder")})
    ((claim, why),) = stack.unfilled.items()
    assert f"`wherry volume import -n s {claim} /srv --create --node NODE`" in why
    assert stack.importable == {claim}


@pytest.mark.parametrize(("before", "after"), [("n1", ""), ("", "n1"), ("n1", "n2")])
def test_a_removed_stack_is_compared_with_its_record(before, after):
    old, new = (stack_of({"a": bind("/p/data")}, node=it) for it in (before, after))
    record = [storage_summary(workload(old))]
    claims = named(old, "PersistentVolumeClaim")
    assert find_storage_changes(new, [], claims, (), record)
    assert find_storage_changes(new, [], claims, ["a"], record) == []
    assert find_storage_changes(old, [], claims, (), record) == []
    assert find_storage_changes(new, [workload(new)], claims, (), record) == []


def test_the_record_of_a_deleted_pvc_refuses_no_deploy():
    record = [storage_summary(workload(stack_of({"a": bind("/p/data")})))]
    assert find_storage_changes(stack_of({"a": bind("/srv")}), [], (), (), record) == []


def test_only_storage_that_holds_data_is_recorded():
    assert storage_summary(workload(stack_of({"a": bind("/p/conf", read_only=True)}))) is None
    copied = workload(stack_of({"a": bind("/p/conf")}))
    assert "secretName" in json.dumps(copied["spec"]["template"]["spec"]["volumes"])
    assert "secretName" not in json.dumps(storage_summary(copied))


def test_a_node_that_would_copy_no_files_refuses_the_deploy():
    node = {"metadata": {"name": "old"}, "spec": {}, "status": {}}
    assert "old cannot copy files" in unable_node_errors(stack_of({"a": {}}), [node])[0]
