"""What the pod of a backup may add to the repository, and which snapshot it may read."""

import orjson
import pytest

from support.restic_files import DATA, KEY, TREE, pack_of, seal
from wherry.addons.backup.relay.repo_format import Blob, Index, Pack, Snapshot, name_of
from wherry.addons.backup.relay.uploads import Uploads, check_keys, check_pack, parent_of
from wherry.api.times import format_time

BEGUN = 1_800_000_000
DAY_S = 86_400
HOST = "shop/db"
OF_THE_CLAIM = ["namespace-uid=u", "claim=db", "kind=files"]
TAGS = [*OF_THE_CLAIM, "run=2"]


def tree(*nodes):
    return orjson.dumps({"nodes": nodes})


ROWS = b"rows"
FOLDER = tree({"name": "table", "content": [name_of(ROWS)]})
ROOT = tree({"name": "data", "subtree": name_of(FOLDER)})
BLOBS = [(DATA, ROWS), (TREE, FOLDER), (TREE, ROOT)]


def step_that_uploaded(blobs):
    step = Uploads(host=HOST, tags=TAGS, begun=BEGUN)
    pack = check_pack(KEY, pack_of(*blobs))
    step.add_pack("own", pack)
    index = Index([Pack("own", list(pack.blobs))])
    step.check_index(index)
    step.add_index(index)
    return step


def snapshot(after_s=0, host=HOST, tags=TAGS):
    return Snapshot(name_of(ROOT), format_time(BEGUN + after_s), host, tags)


def test_file_whose_content_looks_like_a_tree_names_no_blobs():
    assert check_pack(KEY, pack_of((DATA, ROOT))).named == set()


@pytest.mark.parametrize("name", ["Tags", "tag\N{LATIN SMALL LETTER LONG S}"])
def test_field_that_go_would_take_for_another_is_refused(name):
    check_keys(KEY, seal(orjson.dumps({"tags": []})))
    with pytest.raises(ValueError, match="a field that restic does not write"):
        check_keys(KEY, seal(orjson.dumps({"tags": [], name: []})))


@pytest.mark.parametrize("pack", ["own", "foreign"])
def test_index_with_a_blob_that_the_step_has_not_uploaded_is_refused(pack):
    index = Index([Pack(pack, [Blob(name_of(b"other rows"), "data", 0, 36)])])
    with pytest.raises(ValueError, match="not of this step, or has other blobs"):
        step_that_uploaded(BLOBS).check_index(index)


@pytest.mark.parametrize("after_s", [-DAY_S, 0, DAY_S])
def test_snapshot_of_the_steps_own_blobs_is_accepted_within_a_day(after_s):
    step_that_uploaded(BLOBS).check_snapshot(snapshot(after_s, tags=TAGS[::-1]))


@pytest.mark.parametrize(
    ("posing", "message"),
    [
        (snapshot(host="shop/other"), "another host"),
        (snapshot(tags=[*TAGS, "claim=other"]), "other tags"),
        (snapshot(DAY_S + 1), "more than a day"),
        (snapshot(-DAY_S - 1), "more than a day"),
    ],
)
def test_snapshot_that_poses_as_another_is_refused(posing, message):
    with pytest.raises(ValueError, match=message):
        step_that_uploaded(BLOBS).check_snapshot(posing)


@pytest.mark.parametrize("foreign", [ROWS, FOLDER, ROOT], ids=["data", "subtree", "root"])
def test_snapshot_that_names_a_blob_of_another_volume_is_refused(foreign):
    step = step_that_uploaded([(kind, plain) for kind, plain in BLOBS if plain != foreign])
    with pytest.raises(ValueError, match=f"names blob {name_of(foreign)[:8]}"):
        step.check_snapshot(snapshot())


@pytest.mark.parametrize(
    ("newer", "parent"),
    [
        pytest.param(snapshot(tags=[*OF_THE_CLAIM, "run=1"]), "newer", id="of another run"),
        pytest.param(snapshot(tags=OF_THE_CLAIM), "newer", id="of no run"),
        pytest.param(snapshot(DAY_S), "newer", id="a day ahead"),
        pytest.param(snapshot(DAY_S + 1), "older", id="from the future"),
        pytest.param(snapshot(host="shop/other"), "older", id="of another host"),
        pytest.param(
            snapshot(tags=["namespace-uid=deleted", "claim=db", "kind=files"]),
            "older",
            id="of an earlier namespace with that name",
        ),
    ],
)
def test_backup_may_read_only_the_newest_snapshot_of_its_own_claim(newer, parent):
    snapshots = {"newer": newer, "older": snapshot(-DAY_S)}
    assert parent_of(snapshots, Uploads(host=HOST, tags=TAGS, begun=BEGUN)) == {parent}
