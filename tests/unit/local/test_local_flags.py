"""How flags and a file become a local cluster's settings, and which containers a change
replaces.
"""

from dataclasses import replace
from pathlib import Path

import click
import pytest

from wherry.api.errors import ConfigError
from wherry.cli.local import create
from wherry.local import http_proxy
from wherry.local.container_specs import LocalClusterSpec, PublishedPort
from wherry.local.flags import ClusterFlags, check_edit_allowed, merge_flags, read_flags_file
from wherry.local.settings_record import (
    SettingsRecord,
    decode_settings_label,
    encode_settings_label,
    is_older_release,
)

PAIR = LocalClusterSpec("dev", 40000, nodes=1, publish=(PublishedPort(8080, 80),))


def record(spec: LocalClusterSpec = PAIR, **flags: object) -> SettingsRecord:
    return SettingsRecord(
        merge_flags(spec, ClusterFlags(**flags)), "10.89.0.0/24", "IMAGE", "0.3.0", "BASE"
    )


def having(found: SettingsRecord, word: str) -> list[str]:
    return [
        part
        for part in found.spec.container_names
        if word in found.create_arguments(part, podman=False)
    ]


@pytest.mark.parametrize(
    ("flags", "word", "parts"),
    [
        ({"mount": ("/a b:/src/:ro",)}, "--volume=/a b:/src:ro", ["master-1", "node-1"]),
        ({"mount": ("/a@b:/src@node",)}, "--volume=/a@b:/src", ["node-1"]),
        ({"mount": ("/a:/tmp@node-1",)}, "--tmpfs=/tmp:exec", ["master-1"]),
        ({"up_arg": ("--disable=servicelb",)}, "--disable=servicelb", ["master-1", "node-1"]),
        ({"up_arg": ("ingress",)}, "--ingress", ["master-1"]),
        ({"up_arg": ("kubelet-arg=a=b@c@master",)}, "--kubelet-arg=a=b@c", ["master-1"]),
        ({"api_address": "docker"}, "--publish=0.0.0.0:40000:6443", ["master-1"]),
        ({"api_address": "docker"}, "--tls-san=docker", ["master-1"]),
        ({"api_address": "192.0.2.7"}, "--publish=192.0.2.7:40000:6443", ["master-1"]),
        ({"api_address": "192.0.2.7"}, "--publish=127.0.0.1:8080:80", ["master-1"]),
        ({"api_address": "localhost"}, "--publish=127.0.0.1:40000:6443", ["master-1"]),
    ],
)
def test_each_flag_reaches_only_the_containers_it_applies_to(
    flags: dict[str, object], word: str, parts: list[str]
) -> None:
    assert having(record(**flags), word) == parts


@pytest.mark.parametrize(
    ("flags", "message"),
    [
        *(({"mount": (m,)}, "expected HOST_PATH") for m in ("a", "a:b", ":/b", "a:/b:z", "a:/b\n")),
        *(({"mount": (f"a:{p}",)}, "already use") for p in ("/", "//var/", "/x/../usr")),
        ({"mount": ("a:/x", "b:/x@node")}, "/x of node-1 is given twice"),
        ({"mount": ("a:/x@node-2",)}, "no such machine"),
        ({"publish": ("81:1", "81:2")}, "given twice"),
        ({"up_arg": ("address=10.0.0.1",)}, "sets --address itself"),
        ({"up_arg": ("enable=ingress@node",)}, "a flag of the masters"),
        ({"up_arg": ("kubelet-args=a=b",)}, "No such option"),
        ({"up_arg": ("proxy-mode=ipvs",)}, "'ipvs' is not one of"),
        ({"up_arg": ("@node",)}, "expected FLAG=VALUE"),
        *(({"api_address": (a)}, "expected an IPv4") for a in ("", "a:1", "::1", "1.2.3", "-x")),
    ],
)
def test_invalid_flags_are_rejected(flags: dict[str, object], message: str) -> None:
    with pytest.raises(ConfigError, match=message):
        record(**flags)


def test_lists_are_extended_and_an_empty_value_clears_them() -> None:
    spec = record(up_arg=("kubelet-arg=a=1", "kubelet-arg=b=1"), enable=("ingress",)).spec
    changed = record(spec, publish=("8080:81", "9090:90"), up_arg=("kubelet-arg=a=2",)).spec
    assert changed.publish == (PublishedPort(8080, 81), PublishedPort(9090, 90))
    assert [each.text for each in changed.up_args] == ["kubelet-arg=b=1", "kubelet-arg=a=2"]
    assert record(changed, publish=("8080:81",), enable=("ingress",)).spec == changed
    assert record(changed, publish=("",), up_arg=("",), enable=("",)).spec == replace(
        PAIR, publish=()
    )


@pytest.mark.parametrize(
    ("masters", "flags", "replaced"),
    [
        (1, {"nodes": 3}, []),
        (1, {"publish": ("9090:90",)}, ["master-1"]),
        (3, {"publish": ("9090:90",)}, ["balancer"]),
        (3, {"nodes": 2}, ["balancer"]),
        (1, {"mount": ("/a:/a@node",)}, ["node-1"]),
    ],
)
def test_flag_change_replaces_only_the_affected_containers(
    masters: int, flags: dict[str, object], replaced: list[str]
) -> None:
    old = record(masters=masters)
    new = replace(record(old.spec, **flags), generation=2)
    assert [
        part
        for part in old.spec.container_names
        if old.container_digest(part) != new.container_digest(part)
    ] == replaced


def test_master_count_cannot_change_and_nodes_cannot_be_removed() -> None:
    with pytest.raises(ConfigError, match="cannot change"):
        check_edit_allowed(PAIR, replace(PAIR, masters=3))
    with pytest.raises(ConfigError, match="cannot be removed"):
        check_edit_allowed(PAIR, replace(PAIR, nodes=0))


def test_config_file_sets_the_name_and_paths_relative_to_its_folder(tmp_path: Path) -> None:
    file = tmp_path / "team.yaml"
    file.write_text("name: team\nmount: [../src:/src:ro@node, ~/a:/a]\npublish: 8080:80\n")
    assert read_flags_file(create, file) == {
        "name": "team",
        "mount": [f"{tmp_path.parent}/src:/src:ro@node", f"{Path.home()}/a:/a"],
        "publish": ["8080:80"],
    }
    file.write_text("kind: Cluster\n")
    with pytest.raises(click.BadParameter, match=r"no such flag: kind \(line 1\)"):
        read_flags_file(create, file)


def test_cluster_record_round_trips_as_one_label_without_commas() -> None:
    full = record(mount=("/a,b:/c",), up_arg=("tls-san=x",), registry=5001)
    assert "," not in encode_settings_label(full)
    assert [
        decode_settings_label(encode_settings_label(full)),
        decode_settings_label(""),
        decode_settings_label("{"),
    ] == [full, None, None]


def test_versions_are_ordered_by_release_ignoring_the_build_suffix() -> None:
    assert is_older_release("0.9.0+f", "0.10.0+a")
    assert not any(is_older_release("0.3.0+a", other) for other in ("0.3.0+f", "0.3.0", "unknown"))


def test_proxy_variables_are_passed_on_unless_the_proxy_is_on_loopback() -> None:
    shell = {"https_proxy": "http://proxy.test:3128", "NO_PROXY": ".test", "HTTP_PROXY": ""}
    assert http_proxy.proxy_variable_names(shell) == ["https_proxy", "NO_PROXY"]
    assert http_proxy.proxy_digest(shell) != http_proxy.proxy_digest(shell | {"NO_PROXY": "other"})
    for url in ("http://localhost:3128/", "127.0.0.1:3128", "socks5://a:b@[::1]:1080"):
        assert http_proxy.proxy_variable_names(shell | {"https_proxy": url}) == []
