"""Remedies in words, and what the installer makes of those that change a flag."""

import re
import shlex

import pytest

from wherry.api.errors import ConfigError
from wherry.machine import addons
from wherry.machine.remedy_messages import (
    MachineService,
    RestartMachine,
    SetFlags,
    StartedBy,
    StartMachine,
    StopMachine,
)
from wherry.machine.settings.flag_merging import merge_given_flags
from wherry.machine.settings.flags import build_settings, parse_up_arguments


@pytest.mark.parametrize(
    ("remedy", "manager", "words"),
    [
        (RestartMachine, StartedBy.OWNER, "restart 'wherry up' on m2"),
        (RestartMachine, StartedBy.SYSTEMD, "run 'sudo systemctl restart wherry' on m2"),
        (RestartMachine, StartedBy.INSTALLER, "run 'sudo wherry install' on m2"),
        (StopMachine, StartedBy.OWNER, "stop 'wherry up' on m2"),
        (StopMachine, StartedBy.SYSTEMD, "run 'sudo systemctl stop wherry' on m2"),
        (StartMachine, StartedBy.OWNER, "wherry up --data-dir '/my data'"),
        (StartMachine, StartedBy.SYSTEMD, "sudo wherry install"),
    ],
)
def test_remedy_text_depends_on_the_service_manager(remedy, manager, words):
    assert str(remedy(MachineService(manager, "/my data", "m2"))) == words


@pytest.mark.parametrize(
    ("saved", "flag", "wanted"),
    [
        ("--enable helm,ingress", "enable", "ingress"),
        ("--enable helm --ingress", "enable", "acme,helm"),
        ("--enable helm --enable mesh --disable dns", "enable", ""),
        ("", "enable", "helm"),
        ("--disable dns,servicelb --enable helm", "disable", "overlay,dns"),
        ("--disable dns", "disable", ""),
        ("--api-address 10.0.0.9", "api-address", ""),
    ],
)
def test_suggested_install_command_changes_only_the_intended_flag(saved, flag, wanted):
    kept = parse_up_arguments(saved.split())
    remedy = SetFlags(
        MachineService(StartedBy.SYSTEMD), {flag: wanted}, build_settings(kept).enabled_addons
    )
    (typed,) = re.findall(r"'sudo wherry install (.*)'", str(remedy))
    after = build_settings(
        merge_given_flags(kept, parse_up_arguments(shlex.split(typed)), addons.installed_addons())
    )

    def shown(settings):
        values = (
            ",".join(settings.enabled_addons),
            ",".join(settings.disable),
            settings.api_address,
        )
        return dict(zip(("enable", "disable", "api-address"), values, strict=True))

    assert shown(after) == shown(build_settings(kept)) | {flag: wanted}


def test_an_add_on_cannot_be_enabled_and_disabled_at_once():
    with pytest.raises(ConfigError, match="both name helm"):
        merge_given_flags(
            {},
            parse_up_arguments(["--enable=helm", "--disable=dns,helm"]),
            addons.installed_addons(),
        )
