"""The commands of `wherry why`: names stay text, and what would undo a change is named."""

import json
import subprocess

import pytest

from support.controllers import why_objects as o
from support.controllers.why_questions import made, service, workload
from support.why.objects import reader_of, using
from wherry.api.kinds import DEPLOYMENT, POD, ROLE, SERVICE
from wherry.control.explanation import Ref
from wherry.explain import fix
from wherry.explain.answer import to_json
from wherry.explain.answer_format import format_text
from wherry.explain.dispatch import explain_with_evidence
from wherry.explain.pods.container_spec_lookup import ContainerManifest
from wherry.explain.problem_scan import format_survey, run_survey
from wherry.explain.views import Pod

WEB = Ref(SERVICE, "web", "shop")


@pytest.mark.parametrize("name", ["a'b\"$(echo x); `y`", "--all", "two  spaces", "é*"])
def test_names_are_shell_quoted_in_suggested_kubectl_commands(name: str) -> None:
    role = reader_of("deployments") | {"metadata": {"name": name}}
    role["rules"][0]["verbs"] = ["get", "'\n\x1b$(echo x)"]
    answer = explain_with_evidence(ROLE, name, "shop", o.reader(role))
    (line,) = (each for each in format_text(answer).splitlines() if each.startswith("  kubectl"))
    assert line.isprintable()
    script = f'kubectl() {{ printf "%s\\0" "$@"; }}\n{line}'
    printed = subprocess.run(
        ["sh", "-c", script], capture_output=True, text=True, check=True
    ).stdout
    *words, patch, _ = printed.split("\0")
    assert words == ["patch", f"role/{name}", "-n", "shop", "--type=json", "-p"]
    assert json.loads(patch) == to_json(answer)["because"][0]["fix"]["writes"][0]["patch"]


def test_a_name_that_cannot_be_printed_gets_no_command() -> None:
    role = reader_of("deployments") | {"metadata": {"name": "a\nb"}}
    assert "kubectl" not in format_text(explain_with_evidence(ROLE, "a\nb", "shop", o.reader(role)))


@pytest.mark.parametrize(
    ("meta", "words"),
    [
        ({"annotations": {"meta.helm.sh/release-name": "shop"}}, "the Helm release shop manages"),
        ({"labels": {"wherry.io/stack": "blog"}}, "the stack blog manages"),
        ({"managedFields": [{"manager": "deploy", "operation": "Apply"}]}, "manifests directory"),
        (
            {"annotations": {"kubectl.kubernetes.io/last-applied-configuration": "{}"}},
            "manifest file",
        ),
        ({"ownerReferences": [{"kind": "Shop", "name": "s", "controller": True}]}, "shop/s owns"),
        ({}, ""),
    ],
)
def test_suggested_patch_names_the_manager_that_would_revert_it(meta: dict, words: str) -> None:
    found = fix.patch_fix(WEB, {}, o.reader(service("web") | {"metadata": {"name": "web", **meta}}))
    assert words in found.undone_by
    assert bool(words) == bool(found.undone_by)


def test_a_container_that_the_workload_lacks_gets_no_patch() -> None:
    pod = o.owned(o.running("app", "10.244.2.7", "a", 80), "StatefulSet", "db")
    pod["spec"]["containers"].append({"name": "injected", "image": "proxy"})
    reader = o.reader(pod, workload("db", kind="StatefulSet"))
    meta = reader.get_object(POD, Pod, "app", "shop").metadata
    assert ContainerManifest.from_pod(meta, "injected", reader).patch_fix({"stdin": True}) is None
    # It has that already.
    assert ContainerManifest.from_pod(meta, "main", reader).patch_fix({"image": "db"}) is None
    assert (
        ContainerManifest.from_pod(meta, "main", reader)
        .patch_fix({"stdin": True})
        .writes[0]
        .about.name
        == "db"
    )


def test_name_differing_only_by_number_is_not_suggested_as_a_typo() -> None:
    objects = made("ConfigMap", "settings-1"), workload("web", **using("settings-2"))
    assert "kubectl" not in format_text(
        explain_with_evidence(DEPLOYMENT, "web", "shop", o.reader(*objects))
    )


def test_malformed_object_is_reported_without_aborting_the_summary() -> None:
    odd = service("odd", ports="none")
    nested = made("NetworkPolicy", "odd", {"podSelector": {}, "ingress": [{"ports": [7]}]})
    pod = o.running("app", "10.244.2.7", "a", 80)
    objects = odd, nested, pod, workload("web", **using("settings"))
    text = format_survey(run_survey(o.reader(*objects), "shop"), "shop")
    assert "configmap/settings does not exist" in text
    assert "service/odd (cannot be" in text
    assert "networkpolicy/odd (cannot be" in text
