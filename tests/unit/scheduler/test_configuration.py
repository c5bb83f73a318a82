"""KubeSchedulerConfiguration: what it changes, and what is refused in which words."""

import re
import textwrap
from pathlib import Path
from typing import Any

import click
import pytest

from support.objects.scheduling import cluster, node, pod
from wherry.scheduler.command import command, read_config
from wherry.scheduler.config.configuration import (
    decode_configuration,
    leader_election_flags,
    read_document,
)
from wherry.scheduler.config.profiles import profiles_of
from wherry.scheduler.core import Bind, Unschedulable, schedule
from wherry.scheduler.framework import Profile
from wherry.scheduler.plugins.default import DEFAULT_PROFILE

HEAD = "apiVersion: kubescheduler.config.k8s.io/v1\nkind: KubeSchedulerConfiguration\n"


def profiles(text: str) -> list[Profile]:
    return profiles_of(decode_configuration(read_document(HEAD + textwrap.dedent(text))))


def one(plugins: str = "{}", config: str = "[]") -> Profile:
    (profile,) = profiles(f"profiles: [{{plugins: {plugins}, pluginConfig: {config}}}]")
    return profile


def filters(profile: Profile) -> list[str]:
    return [plugin.name for plugin in profile.filters]


def weights(profile: Profile) -> dict[str, int]:
    return {plugin.name: weight for plugin, weight in profile.scores}


def test_without_profiles_the_default_one_remains() -> None:
    (profile,) = profiles("")
    assert filters(profile) == filters(DEFAULT_PROFILE)
    assert weights(profile) == weights(DEFAULT_PROFILE)
    assert (profile.name, profile.preemption) == ("default-scheduler", DEFAULT_PROFILE.preemption)


ALL = "{name: '*'}"
BASE = "{name: PrioritySort}, {name: DefaultBinder}"


@pytest.mark.parametrize(
    ("plugins", "want"),
    [
        pytest.param(
            "{score: {disabled: [{name: ImageLocality}]}}",
            {k: v for k, v in weights(DEFAULT_PROFILE).items() if k != "ImageLocality"},
            id="disable one",
        ),
        pytest.param(
            "{score: {enabled: [{name: NodeAffinity, weight: 9}]}}",
            weights(DEFAULT_PROFILE) | {"NodeAffinity": 9},
            id="another weight",
        ),
        pytest.param(
            f"{{score: {{disabled: [{ALL}], enabled: [{{name: NodeResourcesFit}}]}}}}",
            {"NodeResourcesFit": 1},
            id="only one",
        ),
        pytest.param(
            f"{{multiPoint: {{disabled: [{ALL}], enabled: [{BASE}, {{name: TaintToleration}}]}}}}",
            {"TaintToleration": 1},
            id="only one at all points",
        ),
    ],
)
def test_plugins_are_chosen_as_upstream(plugins: str, want: dict[str, int]) -> None:
    assert weights(one(plugins)) == want


def test_a_plugin_can_be_left_out_at_one_point() -> None:
    profile = one("{filter: {disabled: [{name: TaintToleration}]}}")
    assert "TaintToleration" not in filters(profile)
    assert "TaintToleration" in weights(profile)
    assert one("{postFilter: {disabled: [{name: DefaultPreemption}]}}").preemption is None


def chosen(profile: Profile, info: Any, *nodes: Any) -> str:
    decision = schedule(info, cluster(nodes, {"a": [pod("x", cpu="2", memory="4Gi")]}), profile)
    return decision.node if isinstance(decision, Bind) else decision.message


@pytest.mark.parametrize(
    ("name", "args", "info", "want"),
    [
        ("NodeResourcesFit", "{scoringStrategy: {type: MostAllocated}}", pod("p", cpu="1"), "a"),
        (
            "NodeResourcesFit",
            "{ignoredResourceGroups: [x.org]}",
            pod("p", requests={"x.org/a": "1"}),
            "b",
        ),
        (
            "NodeAffinity",
            "{addedAffinity: {requiredDuringSchedulingIgnoredDuringExecution: "
            "{nodeSelectorTerms: [{matchExpressions: [{key: zone, operator: Exists}]}]}}}",
            pod("p"),
            "0/2 nodes are available: 2 node(s) didn't match scheduler-enforced node affinity.",
        ),
        (
            "PodTopologySpread",
            "{defaultingType: List, defaultConstraints: "
            "[{topologyKey: zone, maxSkew: 1, whenUnsatisfiable: DoNotSchedule}]}",
            pod("p", owner="rs"),
            "0/2 nodes are available: 2 node(s) didn't match pod topology spread constraints "
            "(missing required label).",
        ),
    ],
)
def test_plugin_args_change_the_chosen_node(name: str, args: str, info: Any, want: str) -> None:
    profile = one(config=f"[{{name: {name}, args: {args}}}]")
    assert chosen(profile, info, node("a"), node("b")) == want
    assert chosen(DEFAULT_PROFILE, info, node("a"), node("b")) != want


@pytest.mark.parametrize(
    ("text", "want"),
    [
        ("foo: 1", 'strict decoding error: unknown field "foo"'),
        ("profiles: [{foo: 1}]", 'strict decoding error: unknown field "profiles[0].foo"'),
        (
            "percentageOfNodesToScore: 101",
            "percentageOfNodesToScore: Invalid value: 101: not in valid range [0-100]",
        ),
        (
            "podInitialBackoffSeconds: 0",
            "podInitialBackoffSeconds: Invalid value: 0: must be greater than 0",
        ),
        (
            "profiles: [{schedulerName: a}, {schedulerName: a}]",
            'profiles[1].schedulerName: Duplicate value: "a"',
        ),
        ("profiles: [{schedulerName: a}, {}]", "profiles[1].schedulerName: Required value"),
        (
            "profiles: [{plugins: {filter: {enabled: [{name: Foo}]}}}]",
            "initializing profiles: creating profile for scheduler name default-scheduler: "
            'FilterPlugin "Foo" does not exist',
        ),
        (
            "profiles: [{plugins: {score: {enabled: [{name: NodeName}]}}}]",
            "initializing profiles: creating profile for scheduler name default-scheduler: "
            'plugin "NodeName" does not extend ScorePlugin plugin',
        ),
        (
            "profiles: [{plugins: {multiPoint: {disabled: [{name: '*'}]}}}]",
            "initializing profiles: creating profile for scheduler name default-scheduler: "
            "only one "
            'queue sort plugin required for profile with scheduler name "default-scheduler", but '
            "got 0",
        ),
        (
            (
                "profiles: [{pluginConfig: [{name: InterPodAffinity, args: {hardPodAffinityWeight: "
                "200}}]}]"
            ),
            "profiles[0].pluginConfig[0].args.hardPodAffinityWeight: Invalid value: 200: "
            "not in valid range [0, 100]",
        ),
        (
            "profiles: [{pluginConfig: [{name: NodeName, args: {foo: 1}}]}]",
            "decoding .profiles[0].pluginConfig[0]: decoding args for plugin NodeName: "
            'strict decoding error: unknown field "foo"',
        ),
    ],
)
def test_invalid_configuration_is_rejected_with_a_specific_message(text: str, want: str) -> None:
    with pytest.raises(ValueError, match=f"^{re.escape(want)}$"):
        profiles(text)


def test_another_version_is_refused() -> None:
    old = HEAD.replace("/v1", "/v1beta3")
    want = (
        'no kind "KubeSchedulerConfiguration" is registered for version '
        '"kubescheduler.config.k8s.io/v1beta3"'
    )
    with pytest.raises(ValueError, match=f"^{re.escape(want)}$"):
        decode_configuration(read_document(old))


def test_the_file_sets_flags_and_a_file_of_flags_still_works(tmp_path: Path) -> None:
    text = HEAD + "leaderElection: {leaderElect: false, leaseDuration: 1m30s}\n"
    assert leader_election_flags(decode_configuration(read_document(text))) == {
        "leader_elect": False,
        "lease_s": 90.0,
    }
    file = tmp_path / "config.yaml"
    with click.Context(command):
        file.write_text(text + "profiles: [{schedulerName: mine}]")
        assert read_config(command, file)["scheduler_name"] == "mine"
        file.write_text("scheduler-name: yours\nno-leader-elect: true\n")
        assert read_config(command, file) == {"scheduler_name": "yours", "leader_elect": False}
        file.write_text(text + "foo: 1")
        with pytest.raises(click.BadParameter, match='unknown field "foo"'):
            read_config(command, file)


def test_percentage_of_nodes_to_score_limits_the_search_unless_nothing_fits() -> None:
    (profile,) = profiles("percentageOfNodesToScore: 50")
    cache = cluster(node(f"n{n:03}") for n in range(400))
    decision = schedule(pod("p"), cache, profile)
    assert isinstance(decision, Bind)
    assert decision.examined == 200
    assert isinstance(schedule(pod("p", cpu="99"), cache, profile), Unschedulable)
