"""`scripts/schema` with Kubernetes' Go modules, which it downloads."""

import os
import subprocess

import pytest

from support import ROOT
from support.clusters.any_language import GO
from wherry.api.version import MINOR

pytestmark = pytest.mark.release


def schema(*arguments):
    env = os.environ | {"PATH": f"{GO}:{os.environ['PATH']}", "CGO_ENABLED": "0"}
    command = [ROOT / "scripts/schema", *arguments]
    done = subprocess.run(command, env=env, stdout=subprocess.PIPE, text=True, check=False)
    return done.returncode, done.stdout


def test_committed_tables_are_reproduced():
    assert schema(f"1.{MINOR}", "--check") == (0, "")


def test_random_objects_pass_the_protobuf_codec():
    assert schema("--codec", "2000") == (0, "2000 objects in both directions: 0 differences\n")
