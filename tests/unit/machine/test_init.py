"""`wherry init`: whom the certificates name, and what a second run does."""

import asyncio
import base64
import ssl
from dataclasses import replace
from pathlib import Path

import pytest
import yaml
from cryptography import x509
from cryptography.x509.oid import ExtendedKeyUsageOID

from support.virtual_loop import VirtualClock, run
from wherry.api.errors import ConfigError
from wherry.machine.certificates.validity_watch import keep_certificates_issued
from wherry.machine.init import ClusterInitOptions, initialise_cluster, parse_host, parse_sans
from wherry.machine.pki_layout import ClusterHost
from wherry.pki.certificates import LEAF_DAYS, RENEW_DAYS, certificate_hosts, identity
from wherry.pki.request import validity
from wherry.pki.tls import TlsFiles, client_context, server_context

NOW_S = 1_790_000_000.0
DAY_S = 86_400.0
ONE = ClusterHost("master-1", "10.0.0.1")
TWO = ClusterHost("master-2", "10.0.0.2")
NODE = ClusterHost("node-1", "10.0.0.11")


def cluster(directory: Path, *masters: ClusterHost) -> ClusterInitOptions:
    return ClusterInitOptions(directory, masters, (NODE,))


@pytest.mark.parametrize(
    ("name", "user", "groups"),
    [
        ("admin", "kubernetes-admin", ("system:masters",)),
        ("scheduler", "system:kube-scheduler", ()),
        ("controller-manager", "system:kube-controller-manager", ()),
        ("agent-node-1", "system:node:node-1", ("system:nodes",)),
        ("store-master-1", "system:store", ("system:store",)),
    ],
)
def test_each_certificate_has_the_expected_user_and_groups(
    tmp_path: Path, name: str, user: str, groups: tuple[str, ...]
) -> None:
    initialise_cluster(cluster(tmp_path, ONE), now_s=NOW_S)
    assert identity((tmp_path / "pki" / f"{name}.crt").read_bytes()) == (user, groups)


def test_hollow_node_certificate_allows_server_and_client_auth(tmp_path: Path) -> None:
    """The administrator's, by which they once asked, may not serve: kubectl logs failed on it."""
    initialise_cluster(cluster(tmp_path, ONE), now_s=NOW_S)
    path = tmp_path / "pki" / "hollow.crt"
    assert not path.exists()
    initialise_cluster(replace(cluster(tmp_path, ONE), hollow=True), now_s=NOW_S)
    assert identity(path.read_bytes()) == ("system:hollow-nodes", ("system:nodes",))
    loaded = x509.load_pem_x509_certificate(path.read_bytes())
    uses = loaded.extensions.get_extension_for_class(x509.ExtendedKeyUsage).value
    assert {ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH} == set(uses)


def test_keys_are_private_and_belong_to_their_certificates(tmp_path: Path) -> None:
    initialise_cluster(cluster(tmp_path, ONE), now_s=NOW_S)
    pki = tmp_path / "pki"
    for key in [*pki.glob("*.key"), tmp_path / "tokens.csv", tmp_path / "admin.kubeconfig"]:
        assert key.stat().st_mode & 0o077 == 0, key
    files = TlsFiles(pki / "apiserver.crt", pki / "apiserver.key", pki / "ca.crt")
    for context in (server_context(files), client_context(files)):
        assert context.minimum_version is ssl.TLSVersion.TLSv1_3
        assert context.verify_mode is ssl.CERT_REQUIRED


def test_a_second_run_changes_nothing(tmp_path: Path) -> None:
    initialise_cluster(cluster(tmp_path, ONE), now_s=NOW_S)
    before = {p: p.read_bytes() for p in tmp_path.rglob("*") if p.is_file()}
    assert initialise_cluster(cluster(tmp_path, ONE), now_s=NOW_S) == []
    assert {p: p.read_bytes() for p in tmp_path.rglob("*") if p.is_file()} == before


def test_new_master_address_is_added_to_the_apiserver_certificate(tmp_path: Path) -> None:
    initialise_cluster(cluster(tmp_path, ONE), now_s=NOW_S)
    written = initialise_cluster(cluster(tmp_path, ONE, TWO), now_s=NOW_S)
    assert {"pki/apiserver.crt", "pki/store-master-2.crt"} <= set(written)
    assert "pki/ca.crt" not in written
    assert "pki/admin.crt" not in written
    loaded = x509.load_pem_x509_certificate((tmp_path / "pki/apiserver.crt").read_bytes())
    names = loaded.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    found = {str(n.value) for n in names}
    assert {"10.0.0.2", "10.96.0.1", "kubernetes.default.svc", "127.0.0.1"} <= found


def test_certificates_are_renewed_before_they_expire(tmp_path: Path) -> None:
    initialise_cluster(cluster(tmp_path, ONE), now_s=NOW_S)
    assert initialise_cluster(cluster(tmp_path, ONE), now_s=NOW_S + 300 * 86400) == []
    assert "pki/admin.crt" in initialise_cluster(cluster(tmp_path, ONE), now_s=NOW_S + 340 * 86400)


def test_an_interrupted_run_is_completed(tmp_path: Path) -> None:
    initialise_cluster(cluster(tmp_path, ONE), now_s=NOW_S)
    (tmp_path / "pki/admin.crt").unlink()
    assert "pki/admin.crt" in initialise_cluster(cluster(tmp_path, ONE), now_s=NOW_S)


@pytest.mark.parametrize("content", [b"", b"-----BEGIN CERTIFICATE-----\nMII"])
def test_damaged_leaf_certificates_are_reissued_but_not_the_ca(
    tmp_path: Path, content: bytes
) -> None:
    initialise_cluster(cluster(tmp_path, ONE), now_s=NOW_S)
    for name in ("apiserver", "admin"):
        (tmp_path / f"pki/{name}.crt").write_bytes(content)
    written = initialise_cluster(cluster(tmp_path, ONE), now_s=NOW_S)
    assert {"pki/apiserver.crt", "pki/admin.crt", "admin.kubeconfig"} < set(written)
    (tmp_path / "pki/ca.crt").write_bytes(content)
    with pytest.raises(ConfigError, match=r"ca\.crt and ca\.key are damaged or do not belong"):
        initialise_cluster(cluster(tmp_path, ONE), now_s=NOW_S)
    (tmp_path / "pki/ca.key").unlink()
    with pytest.raises(ConfigError, match=r"ca\.key is missing.*; if 'wherry join' did not"):
        initialise_cluster(cluster(tmp_path, ONE), now_s=NOW_S)


def test_single_master_renews_certificates_while_running(tmp_path: Path) -> None:
    made = cluster(tmp_path, ONE)
    pki = tmp_path / "pki"
    kubeconfig = tmp_path / "admin.kubeconfig"

    async def main() -> None:
        clock = VirtualClock()
        initialise_cluster(made, now_s=clock.now())
        first = {path: path.read_bytes() for path in [*pki.iterdir(), kubeconfig]}

        def changed() -> set[str]:
            return {path.name for path, was in first.items() if path.read_bytes() != was}

        keeping = asyncio.ensure_future(keep_certificates_issued(made, clock))
        clock.skew_s = (LEAF_DAYS - RENEW_DAYS - 3) * DAY_S
        await asyncio.sleep(2 * DAY_S)
        assert changed() == set()
        pki.rename(tmp_path / "away")  # a run that fails is tried again
        (tmp_path / "pki").touch()
        await asyncio.sleep(2 * DAY_S)
        (tmp_path / "pki").unlink()
        (tmp_path / "away").rename(pki)
        await asyncio.sleep(DAY_S)
        kept = {"ca.crt", "ca.key", "sa.key", "no-plain-backups"}
        assert changed() == {path.name for path in first} - kept
        for certificate in pki.glob("*.crt"):
            assert validity(certificate.read_bytes())[1] > clock.now() + 300 * DAY_S
        admin = yaml.safe_load(kubeconfig.read_text())["users"][0]["user"]
        held = base64.b64decode(admin["client-certificate-data"])
        assert held == (pki / "admin.crt").read_bytes()
        keeping.cancel()

    run(main(), limit_s=30 * DAY_S)


def test_admin_kubeconfig_has_the_server_url_and_admin_certificate(tmp_path: Path) -> None:
    initialise_cluster(cluster(tmp_path, ONE), now_s=NOW_S)
    config = yaml.safe_load((tmp_path / "admin.kubeconfig").read_text())
    assert config["clusters"][0]["cluster"]["server"] == "https://10.0.0.1:6443"
    user = config["users"][0]["user"]
    certificate = base64.b64decode(user["client-certificate-data"])
    assert certificate == (tmp_path / "pki/admin.crt").read_bytes()


def server_of(directory: Path) -> str:
    config = yaml.safe_load((directory / "admin.kubeconfig").read_text())
    return str(config["clusters"][0]["cluster"]["server"])


def test_the_kubeconfig_follows_address_and_port(tmp_path: Path) -> None:
    initialise_cluster(cluster(tmp_path, ClusterHost("m", "127.0.0.1")), now_s=NOW_S)
    moved = replace(cluster(tmp_path, ClusterHost("m", "192.0.2.2")), port=27100)
    assert initialise_cluster(moved, now_s=NOW_S) == [
        "pki/apiserver.key",
        "pki/apiserver.crt",
        "pki/store-m.key",
        "pki/store-m.crt",
        "admin.kubeconfig",
    ]
    assert server_of(tmp_path) == "https://192.0.2.2:27100"
    assert initialise_cluster(moved, now_s=NOW_S) == []


def test_user_edits_to_the_kubeconfig_are_preserved(tmp_path: Path) -> None:
    path = tmp_path / "admin.kubeconfig"
    initialise_cluster(cluster(tmp_path, ONE), now_s=NOW_S)
    path.write_text(
        path.read_text().replace("https://10.0.0.1:6443", "https://198.51.100.7:443", 1)
    )
    initialise_cluster(cluster(tmp_path, TWO), now_s=NOW_S)
    assert server_of(tmp_path) == "https://198.51.100.7:443"
    path.write_text("{")
    with pytest.raises(ConfigError, match="remove it, and the next run writes a new one"):
        initialise_cluster(cluster(tmp_path, ONE), now_s=NOW_S)
    assert path.read_text() == "{"


def test_extra_sans_are_added_to_the_certificate_and_persist(tmp_path: Path) -> None:
    def names() -> set[str]:
        return set(certificate_hosts((tmp_path / "pki/apiserver.crt").read_bytes()))

    given = parse_sans(["K8S.example.org,203.0.113.5", "*.example.net"])
    more = {"k8s.example.org", "203.0.113.5", "*.example.net"}
    initialise_cluster(cluster(tmp_path, ONE), now_s=NOW_S)
    assert not more & names()
    initialise_cluster(replace(cluster(tmp_path, ONE), sans=given), now_s=NOW_S)
    assert more < names()
    assert initialise_cluster(cluster(tmp_path, ONE), now_s=NOW_S) == []
    (tmp_path / "pki/apiserver.crt").unlink()
    initialise_cluster(cluster(tmp_path, ONE), now_s=NOW_S)
    assert not more & names()


@pytest.mark.parametrize("text", ["", "https://a.org", "a.org:6443", "a_b", "10.0.0.0/8", "a,,b"])
def test_invalid_tls_san_values_are_rejected(text: str) -> None:
    with pytest.raises(ConfigError, match=r"--tls-san: .* is neither an IP address nor a DNS name"):
        parse_sans([text])


def test_a_new_cluster_has_no_token_that_lasts(tmp_path: Path) -> None:
    initialise_cluster(cluster(tmp_path, ONE), now_s=NOW_S)
    assert (tmp_path / "tokens.csv").read_text() == ""


@pytest.mark.parametrize("text", ["x", "x=", "x=host", "x=1.2.3"])
def test_malformed_host_argument_is_rejected(text: str) -> None:
    with pytest.raises(ConfigError, match="NAME=IP-ADDRESS"):
        parse_host(text)


def test_a_directory_that_cannot_be_written_is_named(tmp_path: Path) -> None:
    blocker = tmp_path / "file"
    blocker.write_text("")
    with pytest.raises(ConfigError, match=str(blocker)):
        initialise_cluster(cluster(blocker / "x", ONE), now_s=NOW_S)
