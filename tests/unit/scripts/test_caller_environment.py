"""The caller's PATH, kubectl plugins and kubeconfig do not reach the tests."""

import os
from pathlib import Path

from support.caller_environment import NO_KUBECONFIG, isolated, path_for_kubectl


def test_missing_relative_and_repeated_folders_leave_the_path(tmp_path):
    given = f"{tmp_path}/missing:{tmp_path}::.:{tmp_path}"
    _own, *folders = isolated({"PATH": given})["PATH"].split(":")
    assert folders == [str(tmp_path), "/usr/sbin", "/usr/bin", "/sbin", "/bin"]


def test_kubeconfig_and_client_settings_are_replaced():
    names = ("KUBECONFIG", "KUBERNETES_SERVICE_HOST", "HELM_NAMESPACE", "KUBECTL_BUILDS", "CI")
    environment = isolated(dict.fromkeys(names, "mine"))
    assert [name for name in names if environment.get(name) == "mine"] == ["KUBECTL_BUILDS", "CI"]
    assert environment["KUBECONFIG"] == os.environ["KUBECONFIG"] == NO_KUBECONFIG


def test_kubectl_finds_no_foreign_plugin(tmp_path, monkeypatch):
    for name in ("kubectl-foreign", "kubectl-why"):
        (tmp_path / name).touch(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=":")
    folders = path_for_kubectl(tmp_path / "home").split(":")
    (plugin,) = [each for folder in folders for each in Path(folder).glob("kubectl-*")]
    assert plugin.resolve().parent != tmp_path
