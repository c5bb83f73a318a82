"""The tutorial's second half, and the tasks that pages begin with, print what the pages show."""

import secrets
import shutil

import pytest

from lablib.kubectl import debian_build
from support import ROOT
from support.clients.manual import Shell, Step, steps


@pytest.fixture
def shell(lab, tmp_path):
    names = {r"(scripts/lab \w+)": rf"\1 --name {lab.name}", "wherry/lab/": f"wherry/{lab.name}/"}
    return Shell(tmp_path, debian_build(), names)


def test_the_tutorial(cluster, shell):
    """The fixture runs its `up` and its `down`: a lab for one page would cost minutes."""
    up, *rest, down = steps((ROOT / "docs/tutorial.md").read_text().partition("## Real")[2])
    assert (up.command, down.command) == ("./scripts/lab up", "./scripts/lab down")
    assert shell.localize(Step("", ("...", *up.lines))).fits(cluster.printed), cluster.printed
    try:
        for step in rest:
            shell.type(step)
    except BaseException:
        for step in rest:  # the other tests need the masters
            if step.command.startswith("./scripts/lab start"):
                cluster.lab.attempt(*step.command.split()[1:])
        raise


@pytest.mark.parametrize("page", ["services.md", "pods.md", "agent.md"])
def test_the_first_task_of_a_page(lab, shell, page, tmp_path):
    first = list(steps((ROOT / "docs" / page).read_text().partition("\n## ")[0]))
    assert first
    namespace = f"page-{secrets.token_hex(2)}"
    shell.env["KUBECONFIG"] = str(shutil.copy(lab.kubeconfig, tmp_path))
    shell.type(Step(f"kubectl create namespace {namespace}", ("...",)))
    try:
        shell.type(Step(f"kubectl config set-context --current --namespace={namespace}", ("...",)))
        for step in first:
            shell.type(step)
    finally:
        shell.type(Step(f"kubectl delete namespace {namespace} --wait=false", ("...",)))
