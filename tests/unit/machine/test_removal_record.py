"""An uninstall without --purge keeps the record, which must forget what was removed."""

from wherry.machine.install.facts import Installed
from wherry.machine.install.firewall import FirewallRule
from wherry.machine.install.record import Record
from wherry.machine.install.removal import plan_removal
from wherry.machine.install.steps import SaveRecord


def test_a_second_uninstall_does_not_remove_a_rule_that_the_owner_has_added_since() -> None:
    record = Record(data_dir="/srv", firewall=(FirewallRule("ufw", "allow 6443/tcp"),))
    steps = plan_removal(record, Installed(), purge=False)
    assert SaveRecord(Record(data_dir="/srv")) in steps
