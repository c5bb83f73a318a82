"""What the pod that copies a directory is given."""

import json
from pathlib import Path

import msgspec
import pytest
import yaml

from wherry.addons.backup import copy_pods
from wherry.addons.backup.copy_pods import why_no_image, why_not_run
from wherry.addons.backup.restic import Restic, repository_flags, summarize_output
from wherry.api.objects import Pod

SECRET = {
    "RESTIC_REPOSITORY": b"s3:https://s3.example.com/b/volumes",
    "RESTIC_PASSWORD": b"hunter2",
    "AWS_SECRET_ACCESS_KEY": b"hunter3",
    "ca.crt": b"PEM",
    "time": b"03:00",
}


def rendered(name: str, secret: dict[str, bytes], **more) -> dict:
    text = Path(copy_pods.__file__).with_name("manifests").joinpath("pod.yaml").read_text()
    step = copy_pods.CopyStep(
        claim_uid="u", node="n1", path="/s/pv", variables={"STEP": name}, **more
    )
    return copy_pods.render_pod(yaml.safe_load(text)["template"], "p", step, Restic(secret))["spec"]


@pytest.mark.parametrize(
    ("step", "mounts"),
    [
        ("save", {"data": True, "files": False, "share": False}),
        ("fetch", {"data": False, "files": False, "share": True}),
        ("verify", {"data": False, "files": False, "share": True}),
        ("swap", {"data": False}),
        ("look", {"data": True}),
    ],
)
def test_each_backup_step_gets_write_access_only_to_mounts_it_needs(
    step: str, mounts: dict[str, bool]
) -> None:
    (container,) = rendered(step, SECRET | {"RESTIC_REPOSITORY": b"/mnt/nas"})["containers"]
    outside = [m for m in container["volumeMounts"][3:] if not m["mountPath"].startswith("/jail")]
    assert {m["name"]: m["readOnly"] for m in outside} == mounts
    assert (len(container["env"]) == 1) == (step in ("swap", "look"))


def test_directories_in_place_are_mounted_into_the_local_copy_as_sub_paths() -> None:
    spec = rendered("save", SECRET, volume="/s/live", in_place=["a/b"])
    mount = {"name": "in-place", "subPath": "a/b", "mountPath": "/data/a/b", "readOnly": True}
    source = {"name": "in-place", "hostPath": {"path": "/s/live", "type": "Directory"}}
    assert mount in spec["containers"][0]["volumeMounts"]
    assert source in spec["volumes"]


def test_the_container_that_reads_the_volume_cannot_read_the_password() -> None:
    spec = rendered("save", SECRET)
    (container,) = spec["containers"]
    names = [each["name"] for each in container["env"]]
    assert names == ["STEP", "RESTIC_REPOSITORY", "AWS_SECRET_ACCESS_KEY", "JAIL"]
    secrets = (volume["secret"] for volume in spec["volumes"] if "secret" in volume)
    assert {item["key"] for each in secrets for item in each["items"]} == {"ca.crt"}
    assert {"name": "data", "mountPath": "/data", "readOnly": True} in container["volumeMounts"]
    assert "hunter" not in json.dumps(spec)


@pytest.mark.parametrize(("step", "reads"), [("save", True), ("fetch", False)])
def test_restics_root_is_read_only_and_lacks_the_ssh_key(step: str, *, reads: bool) -> None:
    spec = rendered(step, SECRET | {"RESTIC_REPOSITORY": b"sftp:me@nas:/v", "ssh-key": b"KEY"})
    mounts = (
        each for each in spec["containers"][0]["volumeMounts"] if "/jail" in each["mountPath"]
    )
    inside = {each["name"]: each.get("readOnly", False) for each in mounts}
    assert inside == {"jail": True, "data": reads, "jail-tmp": False, "ca": True, "ssh": True}


@pytest.mark.parametrize(
    ("repository", "target"),
    [
        ("sftp:me@nas:/srv/v", "me@nas"),
        ("sftp://me@[fd00::1]:2222//srv/v", "-p 2222 -l me fd00::1"),
    ],
)
def test_ssh_target_is_parsed_from_both_sftp_url_forms(repository: str, target: str) -> None:
    (flag,) = repository_flags(repository, ["ssh-key", "known_hosts"], lambda name: f"/k/{name}")
    assert flag.endswith(f"-oUserKnownHostsFile=/k/known_hosts {target} -s sftp")


def test_error_message_omits_url_credentials() -> None:
    assert (
        summarize_output("at rest:https://me:pw@nas/v\n\nfailed\nfailed\n")
        == "at rest:https://nas/v; failed"
    )


def test_a_pod_that_leaves_no_report_has_failed() -> None:
    assert copy_pods.parse_outcome(0, "").code == 1
    assert copy_pods.parse_outcome(137, "killed") == copy_pods.PodOutcome(137, "killed")


@pytest.mark.parametrize(
    ("state", "explain", "said"),
    [
        ({"waiting": {"reason": "PodInitializing"}}, why_no_image, ""),
        (
            {"waiting": {"reason": "ErrImagePull", "message": "no restic"}},
            why_no_image,
            "no restic",
        ),
        ({"terminated": {"exitCode": 128, "message": "no sh"}}, why_not_run, "no sh"),
    ],
)
def test_a_pod_that_does_not_start_says_why(state, explain, said):
    status = {"initContainerStatuses": [{"name": "password", "state": state}]}
    why = explain(msgspec.convert({"status": status}, Pod))
    assert (said in why, bool(why)) == (True, bool(said))
