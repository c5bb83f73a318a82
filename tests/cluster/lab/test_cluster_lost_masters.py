"""Traefik, Patroni and watchers while masters are lost, or only stall."""

import pytest

from support.clusters.lab import Lab

pytestmark = pytest.mark.release


@pytest.mark.parametrize("loss", ["kill", "freeze", "cut"])
def test_traefik_and_patroni_keep_working_when_a_master_is_lost(lab: Lab, loss: str) -> None:
    done = lab.chaos("lose_master", f"--loss={loss}", "--rounds=3")
    assert done.returncode == 0, done.stdout + done.stderr
    assert done.stdout.count("every Traefik served the new Ingress and backend") == 3
    assert "two at once: 0 times; primaries at the end: 1" in done.stdout


def test_proxies_keep_connections_to_masters_that_only_stall(lab: Lab) -> None:
    done = lab.chaos("stall_masters")
    assert done.returncode == 0, done.stdout + done.stderr
    assert done.stdout.count("proxies ended connections 0 times") == 3
