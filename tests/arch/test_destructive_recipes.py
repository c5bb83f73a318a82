"""A section of the manual with a command that destroys has a bold warning before its first
block.
"""

import re

import pytest

from support import ROOT

DESTROYS = re.compile(
    r"(?m)^(?!end it:|keep |.*(--dry-run|--etcd-objects keep)).*(wherry (restore|uninstall|local "
    r"delete"
    r"|join --again|install --(restore|rollback))|wherry\.cli restore"
    r"|(mv|rm -rf?) /var/lib/wherry|etcdctl .*\bdel |kubectl (drain .*--delete|delete (node|pvc)))"
)
PAGES = sorted(path.name for path in (ROOT / "docs").glob("*.md") if path.name != "flags.md")


@pytest.mark.parametrize("page", PAGES)
def test_warning_precedes_a_destructive_recipe(page):
    for section in re.split(r"(?m)^##+ ", (ROOT / "docs" / page).read_text()):
        parts = section.split("```")
        if any(map(DESTROYS.search, parts[1::2])):
            assert any(" " in bold for bold in parts[0].split("**")[1::2]), section.splitlines()[0]
