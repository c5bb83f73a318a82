"""What the agent reads of its machine."""

from pathlib import Path

import pytest

from wherry.agent.resources.machine_info import LinuxMachine
from wherry.host.resolv_conf import ResolvConf

STUB = "nameserver 127.0.0.53\noptions edns0 trust-ad\nsearch example.org\n"


@pytest.mark.parametrize(
    ("etc", "resolved", "servers"),
    [
        pytest.param("nameserver 192.0.2.1\n", None, ("192.0.2.1",), id="a plain resolv.conf"),
        pytest.param(STUB, "nameserver 192.0.2.2\n", ("192.0.2.2",), id="systemd-resolved"),
        pytest.param(
            "nameserver 192.0.2.1\n", "nameserver 192.0.2.2\n", ("192.0.2.1",), id="it runs unused"
        ),
        pytest.param(
            "nameserver 127.0.0.1\n", None, ("127.0.0.1",), id="a local resolver of another kind"
        ),
        pytest.param(STUB, "", ("127.0.0.53",), id="systemd-resolved knows no server yet"),
        pytest.param(
            "nameserver 127.0.0.1\nnameserver 192.0.2.1\n",
            "nameserver 192.0.2.2\n",
            ("127.0.0.1", "192.0.2.1"),
            id="one of them can be reached",
        ),
    ],
)
def test_node_dns_servers_fall_back_to_systemd_resolved_upstreams(
    tmp_path: Path, etc: str, resolved: str | None, servers: tuple[str, ...]
) -> None:
    files = tmp_path / "etc", tmp_path / "resolved"
    for file, text in zip(files, (etc, resolved), strict=True):
        if text is not None:
            file.write_text(text)
    assert (
        LinuxMachine(tmp_path, ResolvConf(etc=files[0], resolved=files[1])).dns().servers == servers
    )


def test_without_a_resolv_conf_there_is_no_dns_server(tmp_path: Path) -> None:
    assert LinuxMachine(tmp_path, ResolvConf(tmp_path / "none")).dns().servers == ()
