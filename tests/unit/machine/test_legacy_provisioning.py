"""Which systemd units of the old provisioning scripts `wherry install` can take over."""

import pytest

from wherry.machine.install.legacy_provisioning import unit_flags

UNIT = """[Unit]
Description=Wherry: a master
After=network-online.target containerd.service
Wants=network-online.target containerd.service

[Service]
ExecStart=/usr/local/bin/wherry up FLAGS
Restart=always
RestartSec=2
# Pods outlive the processes that started them.
KillMode=mixed
Delegate=yes
OOMScoreAdjust=-900

[Install]
WantedBy=multi-user.target
"""


@pytest.mark.parametrize(
    ("text", "flags"),
    [
        ("--name \\\n  'a b'", ["--name", "a b"]),
        ("--name %H", None),
        ("--name $NAME", None),
        ("--name a\nUser=nobody", None),
    ],
)
def test_flags_are_taken_over_unless_systemd_expands_them_or_the_unit_was_edited(text, flags):
    assert unit_flags(UNIT.replace("FLAGS", text)) == flags
