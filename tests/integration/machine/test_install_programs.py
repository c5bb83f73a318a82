"""The programs that `wherry install` runs: a package manager under Ctrl-C, and pip."""

import os
import signal
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest

from wherry.machine.install import virtualenv
from wherry.system import release

INSTALLER = """
import signal, sys
from wherry.machine.install.system_commands import run_uninterruptible

signal.signal(signal.SIGINT, signal.default_int_handler)
run_uninterruptible("sh", "-c", 'read line < "$0"; echo unpacking; touch "$0.done"', sys.argv[1], say=print)
print("the next step")
"""  # noqa: E501


def test_ctrl_c_takes_effect_when_the_package_manager_has_ended(tmp_path: Path) -> None:
    os.mkfifo(pipe := tmp_path / "pipe")
    command = [sys.executable, "-uc", INSTALLER, pipe]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, process_group=0) as installer:
        with pipe.open("w") as go_on:  # opens when the package manager runs
            os.killpg(installer.pid, signal.SIGINT)
            assert installer.stdout.readline().startswith("waiting for sh to finish")
            go_on.write("\n")
        assert installer.stdout.read() == ""
    assert installer.returncode == -signal.SIGINT
    assert (tmp_path / "pipe.done").exists()


def write_wheel(folder: Path, version: str) -> None:
    """Write a stand-in for kubernetes-validate, with one schema that Wherry reads."""
    about = f"kubernetes_validate-{version}.dist-info"
    schemas = "k/kubernetes-json-schema/v1"
    files = {
        f"{about}/METADATA": (
            f"Metadata-Version: 2.1\nName: kubernetes-validate\nVersion: {version}\n"
        ),
        f"{about}/WHEEL": "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
        f"{about}/RECORD": "",
        f"{schemas}/_definitions.json": "{}",
        f"{schemas}/pod.json": "{}",
    }
    with zipfile.ZipFile(folder / f"kubernetes_validate-{version}-py3-none-any.whl", "w") as wheel:
        for name, text in files.items():
            wheel.writestr(name, text)


@pytest.mark.release
def test_pip_fetches_the_tested_version_or_warns(tmp_path: Path, monkeypatch) -> None:
    copy = tmp_path / "copy"
    warnings = []
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", copy], check=True)
    monkeypatch.setenv("PIP_NO_INDEX", "1")
    monkeypatch.setenv("PIP_FIND_LINKS", str(tmp_path))

    def fetched() -> str:
        virtualenv.pip_install(copy, ["kubernetes-validate"], warnings.append)
        [about] = copy.glob("lib/*/site-packages/kubernetes_validate-*")
        return about.stem.partition("-")[2]

    write_wheel(tmp_path, "99")
    assert fetched() == "99"
    assert "untested versions of kubernetes-validate" in warnings.pop()

    write_wheel(tmp_path, tested := release.tested_versions()["kubernetes-validate"])
    assert (fetched(), warnings) == (tested, [])
    assert [file.name for file in copy.glob("lib/*/*/k/*/*/*")] == ["_definitions.json"]
