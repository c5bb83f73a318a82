"""schemathesis against our own OpenAPI documents: no 500, and answers as they are documented.

Every run tries a few operations of each document. `scripts/test --weekly` tries all reads of the
v2 document and some of every form of write, and `scripts/soak openapi` everything. Our own
generator (`test_apiserver_openapi.py`) asks every operation, with objects that are nearly right.
"""

import re
import subprocess
from collections.abc import Iterator

import pytest

from support.apiserver.victim import NO_WEBHOOKS, Victim, victim_in
from support.fuzz.schemathesis_run import STREAMS, Schemathesis

COVERAGE = ("--phases", "coverage")
WRITES = ("--exclude-method", "GET")
ACTS = ("--include-path-regex", "/(bindings?|eviction|token|scale|finalize|configmaps/[{]name[}])$")
"""What is done to core objects, rather than stored; and one that is stored, of the shortest
schema.
"""


@pytest.fixture(scope="module")
def victim(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Victim]:
    with victim_in(tmp_path_factory.mktemp("server"), NO_WEBHOOKS) as one:
        yield one


@pytest.fixture(scope="module")
def asker(victim: Victim, tmp_path_factory: pytest.TempPathFactory) -> Schemathesis:
    return Schemathesis(victim, tmp_path_factory.mktemp("schemathesis"))


def judge(done: subprocess.CompletedProcess[str], at_least: int) -> None:
    """It found nothing, and not because it asked nothing."""
    assert done.returncode == 0, done.stdout[-8000:]
    asked = re.search(r"(\d+) generated, (\d+) passed", done.stdout)
    assert asked is not None, done.stdout
    assert int(asked[1]) == int(asked[2]) >= at_least, done.stdout


@pytest.mark.release
def test_reads_of_one_kind_are_as_the_v2_document_says(asker: Schemathesis) -> None:
    only = ("--include-path-regex", "[{]namespace[}]/configmaps", "--exclude-method-regex", "P|DEL")
    judge(asker.run("/openapi/v2", *COVERAGE, *only), 20)


@pytest.mark.release
def test_random_requests_for_one_kind_are_answered_as_documented(asker: Schemathesis) -> None:
    document = "/openapi/v3/apis/coordination.k8s.io/v1"
    judge(asker.run(document, "--phases", "fuzzing", "-n", "10"), 60)


@pytest.mark.release
@pytest.mark.parametrize(
    ("document", "options", "at_least"),
    [
        ("/openapi/v2", (*COVERAGE, *STREAMS, "--include-method", "GET"), 5000),
        ("/openapi/v3/api/v1", (*COVERAGE, *WRITES, *ACTS), 500),
        ("/openapi/v3/apis/apps/v1", (*COVERAGE, *WRITES, *ACTS), 500),
        ("/openapi/v3/apis/autoscaling/v1", COVERAGE, 1000),
        ("/openapi/v3/apis/coordination.k8s.io/v1", ("--phases", "fuzzing", "-n", "30"), 200),
    ],
    ids=["v2-reads", "acts", "scales", "autoscaling", "fuzzing"],
)
def test_fuzzed_requests_cause_no_server_error(
    asker: Schemathesis, document: str, options: tuple[str, ...], at_least: int
) -> None:
    judge(asker.run(document, *options), at_least)
