"""The log collector in a lab."""

from lablib.images import on_demand, rsyslog
from lablib.kubectl import Kubectl
from lablib.layout import Layout
from lablib.steps import Steps
from lablib.waiting import until


def prepare(layout: Layout, steps: Steps) -> None:
    """Put the image into the lab's registry."""
    with steps.step("image of rsyslog, from Debian's packages"):
        on_demand.ensure(layout, rsyslog.RECIPE)


def wait(layout: Layout, steps: Steps) -> None:
    """Wait for the DaemonSet; its pods start when the user has named a store."""
    named = "--field-selector=metadata.name=wherry-logging"
    with steps.step("DaemonSet of the log collector"):
        until(
            lambda: Kubectl.of(layout).items("daemonsets", "-n", "kube-system", named),
            "the DaemonSet wherry-logging",
            timeout_s=300,
            interval_s=1,
            advice="see: kubectl get events -n kube-system",
        )
    steps.note(
        "  name the store: kubectl -n kube-system create secret generic wherry-logging "
        f"--from-literal=url=http://{layout.root_address}:9200"
    )
