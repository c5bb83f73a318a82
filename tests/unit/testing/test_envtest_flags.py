"""The flags of envtest's kube-apiserver, and the variables that lead envtest to ours."""

import subprocess
from pathlib import Path

import pytest

from wherry.api.errors import ConfigError
from wherry.testing.envtest.arguments import translate
from wherry.testing.envtest.launcher_scripts import envtest_variables, write_programs

KNOWN = ("secure-port", "enable-admission-plugins", "bind-address")
DEFAULTS = translate([], KNOWN)


@pytest.mark.parametrize(
    ("given", "added"),
    [
        ("--secure-port=1 --bind-address=::1", "--secure-port=1 --bind-address=::1"),
        ("--allow-privileged=true --authorization-mode=RBAC --etcd-servers=x --v=5", ""),
        ("--feature-gates=A=true --wherry-ignore-flag=feature-gates", ""),
        ("--feature-gates=WatchList=true,ImageVolume=true --endpoint-reconciler-type=none", ""),
        ("--runtime-config=certificates.k8s.io/v1beta1=true,resource.k8s.io/v1", ""),
        ("--feature-gates=DRADeviceTaints=true --shutdown-watch-termination-grace-period=1s", ""),
        ("--wherry-ignore-flag=secure-port --secure-port=1", ""),
        ("--allow-privileged --secure-port 1 --authorization-mode RBAC -v -1", "--secure-port=1"),
        ("--wherry-ignore-flag=feature-gates --feature-gates A=true", ""),
    ],
)
def test_flags_are_passed_on_after_the_defaults_or_dropped(given: str, added: str) -> None:
    assert translate(given.split(), KNOWN) == DEFAULTS + added.split()


@pytest.mark.parametrize(
    "flag",
    [
        "--runtime-config=api/all=true",
        "--runtime-config=apps/v1=false",
        "--feature-gates=WatchList=false",
        "--feature-gates=WatchList",
        "--allow-privileged=false",
        "--authorization-mode=AlwaysAllow",
    ],
)
def test_unimplemented_flag_is_rejected_with_an_ignore_flag_hint(flag: str) -> None:
    name = flag[2:].partition("=")[0]
    with pytest.raises(ConfigError, match=f"not implement {flag}; .* --ignore-flag {name}\\)"):
        translate([flag], KNOWN)


def test_refusal_names_only_the_missing_feature_gates() -> None:
    with pytest.raises(ConfigError, match="not implement --feature-gates=A=true; "):
        translate(["--feature-gates=WatchList=true,A=true"], KNOWN)


def test_node_restriction_is_off_unless_the_suite_asks_for_it() -> None:
    off = "--disable-admission-plugins=NodeRestriction"
    assert off in DEFAULTS
    assert off not in translate(["--enable-admission-plugins=A,NodeRestriction"], KNOWN)


def test_different_flags_change_the_binary_path_to_bust_the_go_test_cache(tmp_path: Path) -> None:
    assert write_programs(tmp_path, ["--a"]) == write_programs(tmp_path, ["--a"])
    assert write_programs(tmp_path, ["--a"]) != write_programs(tmp_path, ["--b"])


def test_help_names_no_flag_that_envtest_would_then_pass(tmp_path: Path) -> None:
    for name in ("etcd", "kube-apiserver"):
        assert b"--" not in subprocess.check_output([write_programs(tmp_path, []) / name, "--help"])


def test_directory_has_a_kubectl_which_runs_that_of_the_path(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    without = write_programs(tmp_path, [])
    assert b"install kubectl" in subprocess.run(without / "kubectl", capture_output=True).stderr
    (tmp_path / "kubectl").symlink_to("/bin/echo")
    monkeypatch.setenv("PATH", f"{without}:{tmp_path}")
    assert subprocess.check_output([write_programs(tmp_path, []) / "kubectl", "a b"]) == b"a b\n"


def test_user_envtest_assets_are_kept_and_stale_wherry_ones_replaced(tmp_path: Path) -> None:
    ours = tmp_path / "envtest" / "new"
    kubectl = tmp_path / "kubectl"
    kubectl.touch(0o755)
    theirs = envtest_variables(ours, {"KUBEBUILDER_ASSETS": "/assets", "PATH": str(tmp_path)})
    assert set(theirs) == {"TEST_ASSET_ETCD", "TEST_ASSET_KUBE_APISERVER"}
    again = envtest_variables(
        ours, {"KUBEBUILDER_ASSETS": f"{ours.parent}/old", "PATH": str(tmp_path)}
    )
    assert again == theirs | {
        "KUBEBUILDER_ASSETS": str(ours),
        "TEST_ASSET_KUBECTL": str(kubectl),
        "ENVTEST_USE_ENV": "true",
    }


def test_a_cache_that_cannot_be_written_is_named(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    with pytest.raises(ConfigError, match="Not a directory; set XDG_CACHE_HOME"):
        write_programs(tmp_path / "file", [])
