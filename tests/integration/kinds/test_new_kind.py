"""One file in `wherry.kinds` is enough for the API server to serve a new built-in kind."""

import os
import subprocess
import sys
from pathlib import Path

FILE = """
from wherry.api.kinds import Kind
from wherry.kinds.resource import Resource
from wherry.kinds.schema.builders import integer_schema, kind_definitions

WIDGET = Kind("wherry.io", "v1", "Widget", "widgets")
ROWS = (Resource(WIDGET, schema=kind_definitions(WIDGET, "A widget.", {"size": integer_schema("In cm.")})),)
"""  # noqa: E501
USER = """
import sys

import wherry.kinds

wherry.kinds.__path__.append(sys.argv[1])

from support.apiserver.registry_world import in_world
from wherry.apiserver.documents.openapi import OpenApi
from wherry.kinds.widget import WIDGET


async def story(w):
    await w.create(WIDGET, "default", name="a", size=3, unknown=1)
    [stored] = await w.objects(WIDGET, "default")
    described = OpenApi(w.registry.catalogue).v3_group_version("apis/wherry.io/v1").body
    print(stored["size"], "unknown" in stored, b"io.wherry.v1.WidgetList" in described)


in_world(story)
"""


def test_new_kind_defined_in_one_file_is_stored_and_described(tmp_path: Path) -> None:
    (tmp_path / "widget.py").write_text(FILE)
    done = subprocess.run(
        [sys.executable, "-c", USER, str(tmp_path)],
        env=os.environ | {"PYTHONPATH": os.pathsep.join(sys.path)},
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.stdout == "3 False True\n", done.stderr
