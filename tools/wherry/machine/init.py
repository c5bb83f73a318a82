"""Makes the authority, certificates, token file and kubeconfig of a cluster.

Run again it keeps what is there and adds what is missing, so that a node can be added and a
run that was killed can be repeated. A certificate is issued anew when it no longer names what it
should (a master was added), is about to expire, is not valid yet, or lacks its key; the keys of the
authority and of ServiceAccount tokens are never overwritten, nor is a user's line of `tokens.csv`.
The API server's certificate keeps the names that it has, as k3s' does, so
that `--tls-san` is given once; without `pki/apiserver.crt` the next run starts from none. Only
a lone master's former address is dropped, so that a node can have it (ADR 105).
"""

import ipaddress
import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from pathlib import Path

from wherry.api.errors import ConfigError
from wherry.api.families import parse_ranges
from wherry.machine import addons
from wherry.machine.certificates.key_pairs import KeyPairFiles
from wherry.machine.certificates.validity_period import validity_problem
from wherry.machine.data_directory import NO_PLAIN_BACKUPS
from wherry.machine.join import token_files
from wherry.machine.kubeconfig import AdminAccess, Kubeconfig, update_admin_access
from wherry.machine.pki_layout import ClusterHost, certificate_subjects
from wherry.machine.ranges import SERVICE_CIDR
from wherry.pki.certificates import (
    certificate_hosts,
    create_ca,
    create_signing_key,
    has_key,
    is_valid_for_subject,
    issue,
    public_key_of,
)
from wherry.pki.issuer_check import ClientCaBundle, parse_certificates
from wherry.pki.request import certificate_matches_key
from wherry.pki.subject import KeyPair, Subject
from wherry.process.files import atomic_write
from wherry.system.text_decoding import read_file, read_text

PRIVATE = 0o600
_NAME = re.compile(r"[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*")
SAN_HELP = (
    "Additional name or address in the API servers' certificate, as behind a load balancer; "
    "repeat for each. Later runs keep it."
)


@dataclass(frozen=True, slots=True)
class ClusterInitOptions:
    """The arguments of `wherry init`."""

    directory: Path
    masters: tuple[ClusterHost, ...]
    nodes: tuple[ClusterHost, ...]
    service_cidr: str = SERVICE_CIDR
    port: int = 6443
    hollow: bool = False
    sans: tuple[str, ...] = ()
    """Further names and addresses of the API servers, from `parse_san`."""
    api_address: str = ""
    """One address of all API servers; the certificate and `admin.kubeconfig` name it."""

    @property
    def service_ip(self) -> str:
        """Return the address of the `kubernetes` Service.

        Raises:
            ConfigError: `service_cidr` is not a usable range.
        """
        refusal = f"cannot use --service-cidr {self.service_cidr}"
        try:
            return str(parse_ranges(self.service_cidr, refusal)[0][1])
        except IndexError as error:
            raise ConfigError(f"{refusal}: {error}") from error


def initialise_cluster(
    cluster: ClusterInitOptions, *, now_s: float, renew: bool = False
) -> list[str]:
    """Create or complete a cluster's CA, certificates, token file and admin kubeconfig.

    Return the names of the files written. With `renew`, valid certificates are reissued too.

    Raises:
        ConfigError: the directory cannot be written.
    """
    pki = cluster.directory / "pki"
    try:
        pki.mkdir(parents=True, exist_ok=True, mode=0o700)
        writer = _InitFileWriter(cluster.directory, renew=renew)
        ca = _ensure_ca(writer, now_s)
        wanted = certificate_subjects(
            cluster.masters,
            cluster.nodes,
            service_ip=cluster.service_ip,
            hollow=cluster.hollow,
            sans=(
                *cluster.sans,
                *filter(None, [cluster.api_address]),
                *_sans_to_keep(cluster),
            ),
            addons=addons.addons_with_process(),
        )
        _ensure_leaf_certificates(writer, ca, wanted, now_s)
        _ensure_signing_key(writer)
        if prepare_token_file(cluster.directory):
            writer.written.append(token_files.TOKENS)
        _ensure_admin_kubeconfig(writer, cluster, ca)
    except OSError as error:
        raise ConfigError(f"cannot write {cluster.directory}: {error.strerror}") from error
    return writer.written


class _InitFileWriter:
    """Writes the files of `wherry init` atomically, and records their names in `written`."""

    def __init__(self, directory: Path, *, renew: bool) -> None:
        self.directory = directory
        self.renew = renew
        self.pairs = KeyPairFiles(directory / "pki")
        self.written: list[str] = []

    def is_missing(self, name: str) -> bool:
        return not (self.directory / name).exists()

    def write(self, name: str, data: bytes, mode: int = 0o644) -> None:
        atomic_write(self.directory / name, data, mode=mode)
        self.written.append(name)

    def write_key_pair(self, name: str, pair: KeyPair) -> None:
        # Both are on the disk before either replaces its predecessor: a full disk splits no pair.
        self.pairs.replace(name, pair)
        self.written += [f"pki/{name}.key", f"pki/{name}.crt"]


def _ensure_ca(writer: _InitFileWriter, now_s: float) -> KeyPair:
    pki = writer.directory / "pki"
    damaged = (
        f"{pki / 'ca.crt'} and ca.key are damaged or do not belong together: restore them from "
        "a backup or from another master"
    )
    if writer.is_missing("pki/ca.crt"):
        if writer.is_missing("pki/ca.key"):
            writer.write(
                NO_PLAIN_BACKUPS, b"'wherry backup' needs the recovery file, or --plain.\n"
            )
            writer.write("pki/ca.key", create_signing_key(), PRIVATE)
        key = (pki / "ca.key").read_bytes()
        if public_key_of(key) is None:
            raise ConfigError(damaged)
        try:
            writer.write("pki/ca.crt", create_ca("wherry-ca", now_s=now_s, key_pem=key).certificate)
        except ValueError as error:
            raise ConfigError(damaged) from error
    if writer.is_missing("pki/ca.key"):
        raise ConfigError(
            f"{pki / 'ca.key'} is missing: without it no certificate can be issued; if 'wherry "
            "join' did not finish here, run it again"
        )
    ca = KeyPair((pki / "ca.crt").read_bytes(), (pki / "ca.key").read_bytes())
    if not certificate_matches_key(ca.certificate, ca.key):
        raise ConfigError(
            f"{damaged}; without ca.crt the next run reissues it, and without both it creates "
            "a new CA, so all nodes have to join again"
        )
    return ca


def _ensure_leaf_certificates(
    writer: _InitFileWriter, ca: KeyPair, wanted: Mapping[str, Subject], now_s: float
) -> None:
    # With a clock outside the authority's validity, new certificates would be useless now and
    # invalid when the clock is right: those that are whole stay.
    dated = not validity_problem([ca.certificate], now_s)
    for name, subject in wanted.items():
        writer.pairs.finish_replacement(name)
        certificate = writer.pairs.read(name)
        try:
            good = has_key(certificate, writer.pairs.read(name, "key")) and (
                not dated or _is_certificate_current(certificate, subject, ca, now_s)
            )
        except ValueError:  # missing, or damaged as after a power cut
            good = False
        if writer.renew or not good:
            writer.write_key_pair(name, issue(ca, subject, now_s=now_s))


def _is_certificate_current(
    certificate: bytes, subject: Subject, ca: KeyPair, now_s: float
) -> bool:
    trusted = (
        ClientCaBundle(ca.certificate).trusted_until(parse_certificates(certificate), now_s)
        is not None
    )
    return trusted and is_valid_for_subject(certificate, subject, now_s=now_s)


def _ensure_signing_key(writer: _InitFileWriter) -> None:
    path = writer.directory / "pki/sa.key"
    if not path.exists():
        writer.write("pki/sa.key", create_signing_key(), PRIVATE)
    elif public_key_of(read_text(path).encode()) is None:
        raise ConfigError(
            f"{path} is empty or damaged: restore it from a backup or from another master; or "
            "remove it, and the next run creates a new key, which invalidates all "
            "ServiceAccount tokens"
        )


def prepare_token_file(directory: Path) -> bool:
    """Make sure that `tokens.csv` exists and has no join token; tell whether it was written.

    Raises:
        ConfigError, OSError: it cannot be read or written.
    """
    path = directory / token_files.TOKENS
    before = read_text(path) if path.exists() else None
    after = token_files.without_join_tokens(before or "")
    if after != before:
        atomic_write(path, after.encode(), mode=PRIVATE)
    return after != before


def _sans_to_keep(cluster: ClusterInitOptions) -> list[str]:
    """Return the hosts of the API server's present certificate, less a lone master's own.

    Those are in its store's certificate too; `certificate_subjects` adds them as they are now. Of
    several masters the former addresses stay, because nodes keep them in their lists.
    """
    pki = cluster.directory / "pki"
    masters = cluster.masters
    own = _certificate_hosts(pki / f"store-{masters[0].name}.crt") if len(masters) == 1 else ()
    return [host for host in _certificate_hosts(pki / "apiserver.crt") if host not in own]


def _certificate_hosts(certificate: Path) -> tuple[str, ...]:
    try:
        return certificate_hosts(certificate.read_bytes())
    except (FileNotFoundError, ValueError):
        return ()


def _ensure_admin_kubeconfig(
    writer: _InitFileWriter, cluster: ClusterInitOptions, ca: KeyPair
) -> None:
    """Create `admin.kubeconfig`, or update its server address, CA and client certificate."""
    path = writer.directory / "admin.kubeconfig"
    pki = writer.directory / "pki"
    before = read_file(path) if path.exists() else ""
    server = cluster.masters[0].address if cluster.masters else "127.0.0.1"
    access = AdminAccess(
        server=f"https://{cluster.api_address or server}:{cluster.port}",
        ca=ca.certificate,
        certificate=(pki / "admin.crt").read_bytes(),
        key=(pki / "admin.key").read_bytes(),
    )
    try:
        config = Kubeconfig(before)
    except ValueError as error:
        raise ConfigError(
            f"cannot read {path}: {error}; remove it, and the next run writes a new one"
        ) from error
    if update_admin_access(config, access):
        writer.write(path.name, config.format().encode(), PRIVATE)


def parse_host(text: str) -> ClusterHost:
    """Parse a machine given as `NAME=ADDRESS` into a `ClusterHost`.

    Raises:
        ConfigError: it is not of that form, the address is not an IP address, or the name
            not a DNS subdomain (RFC 1123), as that of a Node must be.
    """
    name, _, address = text.partition("=")
    try:
        ipaddress.ip_address(address)
    except ValueError as error:
        raise ConfigError(f"cannot read {text!r}: expected NAME=IP-ADDRESS") from error
    if not _NAME.fullmatch(name) or len(name) > 253:
        raise ConfigError(
            f"{name!r} cannot be a node's name: it must consist of lower case letters, digits, '-' "
            "and '.', begin and end with a letter or digit, and have at most 253 characters"
        )
    return ClusterHost(name, address)


def parse_san(text: str) -> str:
    """Parse a value of `--tls-san`: an IP address or a DNS name, which may begin with `*.`.

    Raises:
        ConfigError: it is neither.
    """
    name = text.strip().lower()
    try:
        return str(ipaddress.ip_address(name))
    except ValueError:
        if _NAME.fullmatch(name.removeprefix("*.")) and len(name) <= 253:
            return name
    raise ConfigError(f"--tls-san: {text!r} is neither an IP address nor a DNS name")


def parse_sans(given: Iterable[str]) -> tuple[str, ...]:
    """Parse all values of `--tls-san`; one value may hold several, with commas between them."""
    return tuple(parse_san(part) for value in given for part in value.split(","))
