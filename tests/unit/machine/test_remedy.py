"""Remedies in words, and what the installer makes of those that change a flag."""

import re
import shlex

import pytest

from wherry.api.errors import ConfigError
from wherry.machine import addons
from wherry.machine.remedy import Manager, Restart, Service, SetFlags, Start, Stop
from wherry.machine.settings.flags import build, parse
from wherry.machine.settings.values import merge


@pytest.mark.parametrize(
    ("remedy", "manager", "words"),
    [
        (Restart, Manager.OWNER, "restart 'wherry up' on m2"),
        (Restart, Manager.SYSTEMD, "run 'sudo systemctl restart wherry' on m2"),
        (Restart, Manager.INSTALLER, "run 'sudo wherry install' on m2"),
        (Stop, Manager.OWNER, "stop 'wherry up' on m2"),
        (Stop, Manager.SYSTEMD, "run 'sudo systemctl stop wherry' on m2"),
        (Start, Manager.OWNER, "wherry up --data-dir '/my data'"),
        (Start, Manager.SYSTEMD, "sudo wherry install"),
    ],
)
def test_the_words_depend_on_who_starts_the_machine(remedy, manager, words):
    assert str(remedy(Service(manager, "/my data", "m2"))) == words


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
def test_the_installers_command_gives_the_wanted_value_and_changes_no_other(saved, flag, wanted):
    kept = parse(saved.split())
    remedy = SetFlags(Service(Manager.SYSTEMD), {flag: wanted}, build(kept).enabled)
    (typed,) = re.findall(r"'sudo wherry install (.*)'", str(remedy))
    after = build(merge(kept, parse(shlex.split(typed)), addons.installed()))

    def shown(settings):
        values = (",".join(settings.enabled), ",".join(settings.disable), settings.api_address)
        return dict(zip(("enable", "disable", "api-address"), values, strict=True))

    assert shown(after) == shown(build(kept)) | {flag: wanted}


def test_an_add_on_cannot_be_enabled_and_disabled_at_once():
    with pytest.raises(ConfigError, match="both name helm"):
        merge({}, parse(["--enable=helm", "--disable=dns,helm"]), addons.installed())
