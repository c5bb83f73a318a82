"""`wherry init` and each start of a master, after files were lost or the clock was wrong."""

from collections.abc import Mapping
from pathlib import Path

import pytest
from click.testing import CliRunner

from wherry.api.errors import ConfigError
from wherry.apiserver.access.authentication.authenticator import read_token_file
from wherry.cli.init import command
from wherry.machine.init import ClusterInitOptions, initialise_cluster
from wherry.machine.masters.address_files import write_masters
from wherry.machine.masters.cluster_file import ClusterFile
from wherry.machine.pki_layout import ClusterHost
from wherry.pki.issuer_check import ClientCaBundle, parse_certificates
from wherry.pki.request import certificate_matches_key

NOW_S = 1_790_000_000.0
DAY_S = 86_400.0
ONE = ClusterHost("m1", "10.0.0.1")


def start(directory: Path, now_s: float = NOW_S) -> list[str]:
    return initialise_cluster(ClusterInitOptions(directory, (ONE,), (ONE,)), now_s=now_s)


def files(directory: Path) -> Mapping[Path, bytes]:
    return {path: path.read_bytes() for path in directory.rglob("*") if path.is_file()}


def all_work(directory: Path, now_s: float = NOW_S) -> bool:
    authorities = ClientCaBundle((directory / "pki/ca.crt").read_bytes())
    return all(
        authorities.trusted_until(parse_certificates(path.read_bytes()), now_s)
        and certificate_matches_key(path.read_bytes(), path.with_suffix(".key").read_bytes())
        for path in directory.glob("pki/*.crt")
    )


@pytest.mark.parametrize(
    "wrong_days", [[1 / 12], [400], [0, 400], [0, -1 / 12], [0, -400], [0, -1100], [0, 4000]]
)
def test_certificates_issued_under_a_wrong_clock_are_fixed_at_next_start(
    tmp_path: Path, wrong_days: list[float]
) -> None:
    for days in wrong_days:
        start(tmp_path, NOW_S + days * DAY_S)
    start(tmp_path)
    assert all_work(tmp_path)


@pytest.mark.parametrize("days", [-1100, 4000])
def test_clock_outside_the_ca_validity_reissues_nothing(tmp_path: Path, days: int) -> None:
    start(tmp_path)
    assert start(tmp_path, NOW_S + days * DAY_S) == []


@pytest.mark.parametrize("content", [None, b"", b"-----BEGIN PRIVATE KEY-----\nMII", "admin.key"])
def test_a_leaf_without_its_key_is_issued_anew(tmp_path: Path, content: bytes | str | None) -> None:
    start(tmp_path)
    key = tmp_path / "pki/apiserver.key"
    key.unlink()
    if content is not None:
        key.write_bytes(
            key.with_name(content).read_bytes() if isinstance(content, str) else content
        )
    assert start(tmp_path) == ["pki/apiserver.key", "pki/apiserver.crt"]
    assert all_work(tmp_path)


def test_a_certificate_that_cannot_be_written_leaves_the_old_pair(tmp_path: Path) -> None:
    start(tmp_path)
    pki = tmp_path / "pki"
    before = (pki / "apiserver.key").read_bytes()
    (pki / "apiserver.crt.next").mkdir()
    with pytest.raises(ConfigError, match="cannot write"):
        start(tmp_path, NOW_S + 340 * DAY_S)
    assert (pki / "apiserver.key").read_bytes() == before


def test_lost_ca_certificate_is_recreated_from_its_key(tmp_path: Path) -> None:
    start(tmp_path)
    (tmp_path / "pki/ca.crt").unlink()
    assert start(tmp_path) == ["pki/ca.crt", "admin.kubeconfig"]
    assert all_work(tmp_path)


def test_new_ca_reissues_all_leaf_certificates(tmp_path: Path) -> None:
    start(tmp_path)
    for name in ("ca.crt", "ca.key"):
        (tmp_path / "pki" / name).unlink()
    start(tmp_path)
    assert all_work(tmp_path)


def test_empty_sa_key_is_an_error_and_is_not_overwritten(tmp_path: Path) -> None:
    start(tmp_path)
    (tmp_path / "pki/sa.key").write_bytes(b"")
    with pytest.raises(ConfigError, match=r"pki/sa\.key is empty or damaged: restore it"):
        start(tmp_path)


@pytest.mark.parametrize("delimiter", [",", ";", "\t"])
@pytest.mark.parametrize("end", ["\n", "\r\n"])
def test_the_join_token_of_an_earlier_release_ends_and_users_stay(tmp_path, delimiter, end):
    rows = [
        "# people",
        'aaaaaa.aaaaaaaaaaaaaaaa,system:bootstrap:aaaaaa,2,"system:bootstrappers"',
        "secret,ann,1",
        '"bbbbbb.bbbbbbbbbbbbbbbb","system:bootstrap:bbbbbb",3,"system:bootstrappers"',
    ]
    file = tmp_path / "tokens.csv"
    file.write_bytes(end.join(rows).replace(",", delimiter).encode("utf-8-sig"))
    assert "tokens.csv" in start(tmp_path)
    assert [user.name for user in read_token_file(file.read_text()).values()] == ["ann"]
    assert file.stat().st_mode & 0o777 == 0o600
    assert start(tmp_path) == []


def test_init_on_a_master_takes_its_defaults_from_the_cluster(tmp_path: Path) -> None:
    write_masters(tmp_path, ClusterFile((ONE,), {"ports-from": 27000}))
    assert CliRunner().invoke(command, ["--dir", str(tmp_path), "--renew"]).exit_code == 0
    assert "server: https://10.0.0.1:27000" in (tmp_path / "admin.kubeconfig").read_text()
