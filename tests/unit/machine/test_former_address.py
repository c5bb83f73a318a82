"""Which addresses leave the API server's certificate, and its entry of reserved names."""

from pathlib import Path

import pytest

from wherry.apiserver.serving.san_publisher import is_from_earlier_address
from wherry.machine.init import ClusterInitOptions, initialise_cluster
from wherry.machine.pki_layout import ClusterHost
from wherry.pki.certificates import certificate_hosts

NOW_S = 1.8e9
OLD = ClusterHost("m", "10.0.0.1")
NEW = ClusterHost("m", "10.0.0.2")
OTHER = ClusterHost("m2", "10.0.0.9")


def served(directory: Path, *masters: ClusterHost, sans: tuple[str, ...] = ()) -> set[str]:
    initialise_cluster(ClusterInitOptions(directory, masters, (), sans=sans), now_s=NOW_S)
    return set(certificate_hosts((directory / "pki/apiserver.crt").read_bytes()))


def test_single_master_certificate_drops_its_old_address_keeps_other_sans(tmp_path: Path) -> None:
    before = served(tmp_path, OLD, sans=("lb.example", "10.0.0.100"))
    assert served(tmp_path, NEW) == before - {OLD.address} | {NEW.address}


def test_tls_san_keeps_the_old_address_in_the_certificate(tmp_path: Path) -> None:
    served(tmp_path, OLD)
    served(tmp_path, NEW, sans=(OLD.address,))
    assert OLD.address in served(tmp_path, NEW)


def test_multi_master_certificate_keeps_the_old_address(tmp_path: Path) -> None:
    served(tmp_path, OLD, OTHER)
    assert OLD.address in served(tmp_path, NEW, OTHER)


@pytest.mark.parametrize(
    ("key", "listed", "ours", "former"),
    [
        ("10.0.0.1_6443", "m 10.0.0.1", "m 10.0.0.2", True),
        ("fd00--1_6443", "m fd00::1", "m 10.0.0.2 new.example", True),
        ("10.0.0.1_6443", "m 10.0.0.1", "m 10.0.0.1 10.0.0.2", False),  # kept by --tls-san
        ("10.0.0.9_6443", "m2 10.0.0.9", "m 10.0.0.2", False),  # another master
        ("10.0.0.8_6443", "m m2 10.0.0.2 10.0.0.8", "m m2 10.0.0.2", False),  # which has moved
        ("10.0.0.9_6443", "lb 10.0.0.9", "lb", False),  # one certificate without addresses
        ("10.0.0.9_6443", "10.0.0.9", "m 10.0.0.2", False),  # no certificate
    ],
)
def test_only_the_masters_own_old_reserved_names_entry_is_removed(
    key: str, listed: str, ours: str, former: bool
) -> None:
    assert is_from_earlier_address(key, listed.split(), NEW.address, ours.split()) is former
