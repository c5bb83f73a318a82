"""Which tests `scripts/test` chooses: by name, by a change, for a stage and for a release suite."""

import pytest

from support import ROOT
from testlib import changes, layout, stages, suites
from testlib.layout import UsageError

TEXTS = {
    "proto/wherry/api/__init__.py": "",
    "proto/wherry/api/quantity.py": "",
    "node/wherry/dns/answer.py": "def parse():\n    from wherry.api import (\n        quantity,\n    )",
    "node/wherry/dns/cache.py": "",
    "master/wherry/addons/helm/next_operation.py": "",
    "master/wherry/addons/helm/why.py": "",
    "master/wherry/explain/hooks.py": 'import_module(f"wherry.addons.{name}.why")',
    "tests/support/rig.py": "from wherry.dns.answer import parse",
    "tests/support/fixtures.py": "import wherry.dns.cache",
    "tests/integration/conftest.py": "from support.fixtures import hollow as hollow",
    "tests/arch/test_docs.py": "",
    "tests/unit/api/test_quantity.py": "",
    "tests/unit/dns/test_answer.py": "from support import rig",
    "tests/unit/explain/test_hooks.py": "from wherry.explain import hooks, gone",
    "tests/unit/addons/helm/test_decide.py": 'PAGE = ROOT / "docs/helm.md"',
    "tests/integration/dns/test_dig.py": "from support.rig import Rig",
    "tests/integration/addons/helm/test_helm.py": "from wherry.api.quantity import parse",
    "tests/integration/agent/containerd/test_life.py": 'ROOT / "examples/csi"',
    "tests/netns/dns/test_hosts.py": "# `wherry secrets-encrypt` on a host",
}
FILES = sorted(path for path in TEXTS if "/test_" in path)
CHECKOUT = layout.collectable(ROOT)


def short(files):
    return " ".join(sorted(file.rpartition("/test_")[2][:-3] for file in files))


@pytest.mark.parametrize(
    ("changed", "chosen"),
    [
        ("node/wherry/dns/cache.py", "answer dig docs hosts"),
        ("proto/wherry/api/quantity.py", "answer docs helm quantity"),
        ("proto/wherry/api/__init__.py", "answer docs helm quantity"),
        ("master/wherry/addons/helm/next_operation.py", "decide docs helm"),
        ("master/wherry/addons/helm/why.py", "decide docs helm hooks"),
        ("master/wherry/addons/helm/manifests/kinds.yaml", "decide docs helm hooks"),
        ("master/wherry/explain/gone.py", "docs hooks"),
        ("master/wherry/cli/maintain/secrets_encrypt.py", "docs hosts"),
        ("tests/support/rig.py", "answer dig docs"),
        ("tests/support/fixtures.py", "dig docs helm life"),
        ("tests/netns/dns/test_hosts.py", "docs hosts"),
        ("tests/netns/dns/zones/a.txt", "docs hosts"),
        ("docs/helm.md", "decide docs"),
        ("docs/größe und so.md", "docs"),
        ("examples/csi/driver.py", "docs life"),
        ("requirements/dev.lock", short(FILES)),
    ],
)
def test_changed_file_selects_the_affected_tests(changed, chosen):
    assert short(changes.touched([changed], FILES, TEXTS)) == chosen


@pytest.mark.parametrize(
    ("words", "chosen"),
    [
        ("dns", "answer dig hosts"),
        ("helm", "decide helm"),
        ("addons/helm", "decide helm"),
        ("addons", "decide helm"),
        ("netns arch", "docs hosts"),
        ("unit/dns/", "answer"),
        ("unit/helm", "decide"),
        ("node/wherry/dns", "answer dig hosts"),
        ("master/wherry/addons/helm/why.py", "decide helm"),
        pytest.param(f"{ROOT}/tests/arch", "docs", id="absolute"),
        ("./tests/netns/dns/test_hosts.py", "hosts"),
        ("integration/test_life.py", "life"),
    ],
)
def test_command_line_words_select_matching_test_files(words, chosen):
    assert short(layout.named(words.split(), FILES)) == chosen


@pytest.mark.parametrize("word", ["dn", "netns/api", "", "/"])
def test_a_word_that_names_no_test_is_refused(word):
    with pytest.raises(UsageError, match=r"no test is in .* a package \(addons/helm, agent, api"):
        layout.named(["dns", word], FILES)


def test_a_single_test_is_left_to_pytest():
    with pytest.raises(UsageError, match=r"Run \.venv/bin/pytest 'tests/a\.py::test_b'"):
        layout.named(["tests/a.py::test_b"], FILES)


@pytest.mark.parametrize(
    "file",
    [
        "test_a.py",
        "slow/dns/test_a.py",
        "support/test_a.py",
        "netns/test_a.py",
        "unit/dsn/a_test.py",
    ],
)
def test_file_outside_known_tiers_and_packages_is_reported(file):
    known = layout.packages(ROOT)
    assert layout.strays([*FILES, f"tests/{file}"], known) == [f"tests/{file}"]


def test_each_file_of_the_checkout_has_one_stage_and_one_suite():
    files = CHECKOUT
    words = [
        word
        for stage in stages.plan(files, 2, release=False, exit_first=False)
        for word in stage.command
    ]
    assert sorted(word for word in words if word.startswith("tests/")) == files
    assert (
        sorted(
            file
            for suite in suites.SUITES
            if not suite.repeats
            for file in suites.files_of(suite, files)
        )
        == files
    )


@pytest.mark.parametrize("suite", suites.SUITES, ids=lambda suite: suite.name)
def test_suite_prefixes_match_files_and_suite_names_do_not_shadow_others(suite):
    for prefix in (*suite.prefixes, *suite.repeats):
        assert any(file.startswith(f"tests/{prefix}") for file in suites.files_of(suite, CHECKOUT))
    assert not suite.command or (ROOT / f"tests/support/soak/{suite.command[1]}.py").exists()
    assert suite.name not in {*layout.TIERS, *layout.packages(ROOT)}
