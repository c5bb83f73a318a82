"""How an undo recognizes the objects of Flux, Argo CD and Helm, and what it says about them."""

import pytest

from support.objects.undo import (
    CONFIG,
    DB,
    FLUX_LABELS,
    HELM_CHART,
    SECRET,
    managed_by,
    obj,
    owned_by,
    ref,
)
from wherry.api.kinds import Kind
from wherry.undo import gitops
from wherry.undo.gitops import Deployer

KUSTOMIZATION = Kind("kustomize.toolkit.fluxcd.io", "v1", "Kustomization", "kustomizations")
HELM_RELEASE = Kind("helm.toolkit.fluxcd.io", "v2", "HelmRelease", "helmreleases")
APPLICATION = Kind("argoproj.io", "v1alpha1", "Application", "applications")
FLUX = Deployer("Flux", "Kustomization", "apps", "flux-system")
ARGO = Deployer("Argo CD", "Application", "web")
INSTANCE = {"app.kubernetes.io/instance": "web"}
ARGO_LABELS = {"argocd.argoproj.io/instance": "web"}


@pytest.mark.parametrize(
    ("marks", "deployer"),
    [
        ({}, None),
        ({"labels": FLUX_LABELS}, FLUX),
        ({"labels": FLUX_LABELS, "owners": owned_by(DB)}, None),
        ({"notes": {"argocd.argoproj.io/tracking-id": "argocd_web:/ConfigMap:shop/a"}}, ARGO),
        ({"labels": ARGO_LABELS}, ARGO),
        ({"labels": INSTANCE, "managers": managed_by("argocd-controller")}, ARGO),
        ({"labels": INSTANCE, "managers": managed_by("helm")}, None),
    ],
)
def test_deployer_is_read_from_labels_and_annotations(marks, deployer):
    assert gitops.deployer_of(obj(CONFIG, **marks)) == deployer


def in_release(name, namespace="shop"):
    notes = {"meta.helm.sh/release-name": name, "meta.helm.sh/release-namespace": namespace}
    return obj(CONFIG, notes=notes)


@pytest.mark.parametrize(
    ("of", "found", "release"),
    [
        (CONFIG, in_release("web", "other"), ("other", "web")),
        (SECRET, obj(SECRET, labels={"name": "web"}, type=gitops.HELM_RECORD), ("shop", "web")),
        (SECRET, obj(SECRET, labels={"name": "web"}), None),
        (DB, obj(DB, labels={"name": "web"}, type=gitops.HELM_RECORD), None),
    ],
)
def test_helm_release_is_read_from_its_objects_and_records(of, found, release):
    assert gitops.helm_release(of, found) == release


@pytest.mark.parametrize(
    ("found", "parent", "spec", "expected"),
    [
        (obj(CONFIG, labels=FLUX_LABELS), ref(KUSTOMIZATION, "apps", "flux-system"), {}, True),
        (obj(CONFIG, labels=FLUX_LABELS), ref(KUSTOMIZATION, "apps", "other"), {}, False),
        (obj(CONFIG, labels=FLUX_LABELS), ref(KUSTOMIZATION, "infra", "flux-system"), {}, False),
        (obj(CONFIG, labels=ARGO_LABELS), ref(APPLICATION, "web", "argocd"), {}, True),
        (in_release("web"), ref(HELM_CHART, "web"), {}, True),
        (
            in_release("web"),
            ref(HELM_CHART, "web", "kube-system"),
            {"targetNamespace": "shop"},
            True,
        ),
        (in_release("db"), ref(HELM_CHART, "web"), {}, False),
        (in_release("web"), ref(HELM_RELEASE, "web"), {}, True),
        (in_release("prod-web"), ref(HELM_RELEASE, "web"), {"targetNamespace": "prod"}, True),
        (
            in_release("x", "y"),
            ref(HELM_RELEASE, "web"),
            {"releaseName": "x", "storageNamespace": "y"},
            True,
        ),
        (in_release("web"), ref(APPLICATION, "web"), {}, False),
    ],
)
def test_object_belongs_to_the_chart_or_application_that_deployed_it(found, parent, spec, expected):
    assert gitops.is_deployed_by(CONFIG, found, parent, {"spec": spec}) == expected


@pytest.mark.parametrize(
    ("marks", "warning"),
    [
        ({}, ""),
        ({"labels": FLUX_LABELS, "notes": {"kustomize.toolkit.fluxcd.io/ssa": "IfNotPresent"}}, ""),
        (
            {"labels": FLUX_LABELS},
            "Flux takes this back at the next reconciliation of kustomization/apps in flux-system",
        ),
        (
            {"labels": {"helm.toolkit.fluxcd.io/name": "web"}},
            "Flux takes this back at the next upgrade or drift correction of helmrelease/web",
        ),
        ({"labels": ARGO_LABELS}, "Argo CD takes this back at the next sync of application/web"),
    ],
)
def test_plan_warns_when_drift_correction_would_revert_the_undo(marks, warning):
    assert gitops.describe_drift_correction(obj(CONFIG, **marks)).partition(":")[0] == warning


def test_plan_says_that_argo_cd_prunes_again_and_flux_does_not():
    assert gitops.describe_prune(ARGO).startswith("Argo CD prunes the objects again")
    assert gitops.describe_prune(FLUX).startswith("Flux has pruned the objects")
