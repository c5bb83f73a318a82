"""The kubelet's lists add up when their flag is repeated."""

import click

from wherry.agent.node.resource_flags import ResourceFlags
from wherry.process.flags import Command


def parse(*words):
    found = []

    @click.command(cls=Command)
    def command(flags: ResourceFlags):
        found.append(flags)

    command.main(words, standalone_mode=False)
    return found[0]


def test_repeated_thresholds_add_up_and_an_empty_one_is_not_the_default():
    assert parse("--eviction-hard=a<1", "--eviction-hard=b<2").eviction_hard == "a<1,b<2"
    assert (parse("--eviction-hard=").eviction_hard, parse().eviction_hard) == ("", None)
