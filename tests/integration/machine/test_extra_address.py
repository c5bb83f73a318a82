"""`wherry up --extra-bind-address`: the API also answers there, and `--tls-san` opens nothing."""

import socket

import pytest

from support.clusters.hollow import hollow_cluster
from wherry.api.errors import ConfigError
from wherry.machine.settings.flags import build_settings
from wherry.machine.settings.machine_config import machine_of

LATER = "192.0.2.77"
"""Stands for the address of a VPN that is still down; nothing is sent there."""


def test_the_api_answers_at_the_extra_addresses_only(tmp_path):
    flags = (
        "--extra-bind-address=127.0.0.7",
        f"--extra-bind-address={LATER}",
        "--tls-san=127.0.0.8",
    )
    with hollow_cluster(tmp_path, *flags) as cluster:
        port = cluster.ports["secure"]
        with (
            socket.create_connection(("127.0.0.7", port)) as plain,
            cluster.tls().wrap_socket(plain, server_hostname="127.0.0.7") as tls,
        ):
            tls.sendall(b"GET /api/v1/nodes HTTP/1.1\r\nHost: a\r\n\r\n")
            assert tls.recv(12) == b"HTTP/1.1 200"
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection(("127.0.0.8", port))


@pytest.mark.parametrize("text", ["0.0.0.0", "vpn.example.org", "fd00::1", "100.64.0.1/32", ""])  # noqa: S104
def test_extra_bind_address_must_be_one_ipv4_address(tmp_path, text):
    with pytest.raises(ConfigError, match="give one IPv4 address of this machine"):
        machine_of(
            build_settings({"name": "m", "extra-bind-address": [text]}), tmp_path, "127.0.0.1"
        )
