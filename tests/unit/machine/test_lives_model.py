"""The model and the shrinking of generated lives, without a cluster."""

from collections import Counter

import pytest

from support.lives.model import KEY, UNKNOWN, Fact, Kind, StepBack, allowed_values, parse_plan
from support.lives.owner import Step, ViolationError
from support.lives.search import Life, shrink
from wherry.machine.step_back.consequences import Consequence, PlanEffect, PlanTopic, StepBackPlan
from wherry.machine.step_back.plan_format import format_plan

SECRET = Fact(Kind.SECRET, "s1")
BOB = Fact(Kind.USER_TOKEN, "bob-1")
ADMIN = Fact(Kind.CERTIFICATE, "c1")
FENCE = Fact(Kind.FENCE, "blog")
SAVED = {BOB: "accepted", ADMIN: "accepted", KEY: "old"}


def test_model_reads_the_printed_plan():
    plan = StepBackPlan(
        (
            Consequence(PlanEffect.UNKNOWN, PlanTopic.PRESENT),
            Consequence(PlanEffect.LOST, PlanTopic.USER, "bob"),
        )
    )
    assert parse_plan("\n".join([*format_plan(plan), "done"])) == {UNKNOWN, "lost: user bob"}


@pytest.mark.parametrize(
    ("fact", "now", "plan", "keeps_credentials", "allowed"),
    [
        (SECRET, "first", [], False, {"first"}),
        (SECRET, "first", ["lost: secrets/default/s1"], False, {"absent"}),
        (FENCE, "fenced", [], False, {"fenced"}),
        (FENCE, "fenced", ["protection ends: fence blog"], False, {"absent"}),
        (ADMIN, "refused", [], False, {"refused"}),
        (ADMIN, "refused", ["access returns: credential ca"], False, {"accepted"}),
        (KEY, "new", ["access returns: encryption key old"], False, {"old"}),
        (KEY, "new", ["access returns: encryption key old"], True, {"new"}),
        (BOB, "refused", ["access returns: user bob"], False, {"refused"}),
        (BOB, "refused", [UNKNOWN], False, {"refused"}),
        (BOB, "refused", [UNKNOWN, "has access: user bob"], False, {"accepted", "refused"}),
    ],
)
def test_model_allows_a_reverted_value_only_if_the_plan_lists_it(
    fact, now, plan, keeps_credentials, allowed
):
    step = StepBack(
        plan=frozenset(plan),
        saved=SAVED,
        removed=frozenset({BOB}),
        keeps_credentials=keeps_credentials,
    )
    assert allowed_values(fact, now, step) == allowed


def test_shrinking_keeps_the_steps_that_break_the_same_rule():
    def attempt(steps):
        names = {step.name for step in steps}
        rule = "revived" if {"back-up", "remove-user"} <= names else "another"
        return Life(steps, [], Counter(), ViolationError(rule, ""))

    names = ("write", "back-up", "write", "fence", "remove-user", "remove-user", "restore")
    shrunk = shrink(attempt([Step(name, kill_at=3) for name in names]), attempt, 30)
    assert list(shrunk.steps) == [Step("back-up"), Step("remove-user"), Step("restore")]
