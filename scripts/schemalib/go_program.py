"""Builds and runs the Go program in `apitypes/` with the modules of one Kubernetes version."""

import json
import re
import shutil
import subprocess
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

_MODULES = ("api", "apimachinery", "apiextensions-apiserver", "kube-aggregator")


@dataclass(frozen=True)
class GoProgram:
    """The built program."""

    path: Path

    def run(self, *arguments: str, stdin: Iterable[Any] = ()) -> list[Any]:
        """Send values as lines of JSON, and return those of the answer."""
        lines = "\n".join(json.dumps(value) for value in stdin).encode()
        output = subprocess.check_output([self.path, *arguments], input=lines, cwd=self.path.parent)
        return [json.loads(line) for line in output.splitlines()]


@contextmanager
def build(minor: str, definitions: Iterable[str]) -> Iterator[GoProgram]:
    """Build the program with all stable API groups, and those of the named definitions."""
    if shutil.which("go") is None:
        raise SystemExit(f"this needs Go, in the version that Kubernetes 1.{minor} is built with")
    with TemporaryDirectory() as name:
        folder = Path(name, "apitypes")
        shutil.copytree(Path(__file__).with_name("apitypes"), folder)

        def go(*arguments: str) -> str:
            done = subprocess.run(
                ["go", *arguments], cwd=folder, capture_output=True, text=True, check=False
            )
            if done.returncode:
                raise SystemExit(done.stderr)
            return done.stdout

        go("mod", "init", "apitypes")
        go("get", *(f"k8s.io/{module}@v0.{minor}" for module in _MODULES))
        listed = go("list", "-mod=mod", "k8s.io/api/...").split()
        packages = {each for each in listed if re.search(r"/v\d+$", each)}
        packages |= {_package_of(each) for each in definitions if ".apimachinery." not in each}
        (folder / "scheme.go").write_text(_scheme_source(sorted(packages)))
        go("build", "-mod=mod", "-gcflags=k8s.io/...=-N -l")  # optimising takes twice as long
        yield GoProgram(folder / "apitypes")


def _package_of(definition: str) -> str:
    return "/".join(["k8s.io", *definition.split(".")[2:-1]])


def _scheme_source(packages: list[str]) -> str:
    imports = "".join(f'import p{n} "{package}"\n' for n, package in enumerate(packages))
    functions = ", ".join(f"p{n}.AddToScheme" for n in range(len(packages)))
    return (
        f'package main\nimport "k8s.io/apimachinery/pkg/runtime"\n{imports}'
        f"var addToScheme = (&runtime.SchemeBuilder{{{functions}}}).AddToScheme\n"
    )
