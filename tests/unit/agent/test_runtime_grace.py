"""A node stays Ready for 30 s while its container runtime does not answer."""

import pytest

from wherry.agent.node.runtime_grace import RuntimeGrace
from wherry.agent.runtime.interface import RuntimeHealth

UP = RuntimeHealth()
DOWN = RuntimeHealth("connection refused")
NO_NETWORK = RuntimeHealth(network_message="cni plugin not initialized")


@pytest.mark.parametrize(
    "checks",
    [
        pytest.param([(0, UP, UP), (10, DOWN, UP), (39, DOWN, UP), (40, DOWN, DOWN)], id="outage"),
        pytest.param(
            [(0, UP, UP), (10, DOWN, UP), (20, UP, UP), (50, DOWN, UP)], id="two restarts"
        ),
        pytest.param([(0, DOWN, DOWN), (1, UP, UP)], id="never worked"),
        pytest.param(
            [(0, UP, UP), (1, NO_NETWORK, NO_NETWORK), (2, DOWN, NO_NETWORK)], id="network"
        ),
    ],
)
def test_runtime_failure_is_reported_after_the_grace_period(checks):
    grace = RuntimeGrace()
    for at_s, found, reported in checks:
        assert grace.reported_health(found, at_s, at_s) == reported


def test_status_check_that_hung_has_used_up_the_grace_period():
    grace = RuntimeGrace()
    grace.reported_health(UP, 0, 0)
    assert grace.reported_health(DOWN, asked_s=10, now_s=130) == DOWN
