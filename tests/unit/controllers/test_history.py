"""ControllerRevisions: one for each pod template, numbered in the order of their last use."""

from typing import Any

import orjson

from support.objects.workloads import Json, meta, owner, template, view
from wherry.api.kinds import DAEMON_SET
from wherry.api.objects import ObjectMeta
from wherry.control.framework import Action, Create, Delete, Patch
from wherry.controllers.views import ControllerRevision
from wherry.controllers.workload.revision_history import (
    ensure_current_revision,
    prune_old_revisions,
    revision_name,
    revision_template,
    split_revisions,
)

OWNER = view(ObjectMeta, meta("web", annotations={"kubernetes.io/change-cause": "first"}))
HASH = "controller-revision-hash"


def revision(number: int, image: str, name: str = "", **metadata: Any) -> ControllerRevision:
    data = {"spec": {"template": {**template(image), "$patch": "replace"}}}
    of = {"metadata": meta(name or f"r{number}", **metadata), "data": data, "revision": number}
    return view(ControllerRevision, of)


def written(wanted: Json, *revisions: ControllerRevision, collisions: int = 0) -> Action | None:
    history = split_revisions(wanted, revisions)
    return ensure_current_revision(
        DAEMON_SET, OWNER, wanted, history, hash_label=HASH, collision_count=collisions
    )


def test_a_new_template_gets_a_revision_after_all_others() -> None:
    action = written(template("nginx:3"), revision(4, "nginx:1"), revision(2, "nginx:2"))
    assert isinstance(action, Create)
    made = view(ControllerRevision, orjson.loads(orjson.dumps(action.body)))
    assert made.revision == 5
    assert orjson.dumps(made.data) == orjson.dumps(made.data, option=orjson.OPT_SORT_KEYS)
    assert made.metadata.name == revision_name(OWNER, template("nginx:3"), 0)
    assert made.metadata.name == f"web-{made.metadata.labels[HASH]}"
    assert made.metadata.labels["app"] == "web"
    assert made.metadata.annotations == {"kubernetes.io/change-cause": "first"}
    assert action.body["metadata"]["ownerReferences"] == [owner("DaemonSet", "web")]
    assert revision_template(made) == template("nginx:3")
    assert made.data["spec"]["template"]["$patch"] == "replace"  # kubectl sends it as it is
    assert written(template("nginx:3"), made) is None


def test_rolled_back_template_renumbers_its_old_revision() -> None:
    old = revision(1, "nginx:1")
    action = written(template("nginx:1"), old, revision(2, "nginx:2"))
    assert isinstance(action, Patch)
    assert (action.name, action.body, action.revision) == ("r1", {"revision": 3}, "1")


def test_collision_count_changes_the_revision_name() -> None:
    names = {revision_name(OWNER, template(), count) for count in range(3)}
    assert len(names) == 3


def test_newest_duplicate_revision_is_current_and_none_counts_as_old() -> None:
    history = split_revisions(template("nginx:1"), [revision(3, "nginx:1"), revision(1, "nginx:1")])
    assert history.current is not None
    assert history.current.revision == 3
    assert (len(history.same), history.old) == (2, [])


def test_oldest_unused_revisions_beyond_the_limit_are_deleted() -> None:
    revisions = [revision(n, f"nginx:{n}") for n in (5, 3, 1, 4, 2)]
    history = split_revisions(template("nginx:5"), revisions)

    def gone(limit: int) -> list[str]:
        actions = prune_old_revisions(history, {"r1"}, limit)
        return [a.name for a in actions if isinstance(a, Delete)]

    assert gone(2) == ["r2"]
    assert gone(0) == ["r2", "r3", "r4"]
    assert gone(3) == gone(-1) == []
