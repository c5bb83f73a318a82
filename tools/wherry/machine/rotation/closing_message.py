"""What the owner must still do after a rotation. Pure."""

from collections.abc import Mapping, Sequence
from typing import Final

from wherry.machine.remedy_messages import MachineService, RestartMachine, StopMachine
from wherry.machine.rotation.steps import RotatedCredential

_NEW_KUBECONFIGS: Final = (
    "Give each user of 'wherry user list' a new kubeconfig: "
    "wherry user add NAME --namespace NAMESPACE --role ROLE"
)


def format_closing_message(
    credential: RotatedCredential,
    service: MachineService,
    behind: Sequence[str],
    secrets: Mapping[str, bool],
) -> str:
    """Return the closing text of `wherry rotate`: the result, and the manual tasks that remain.

    Args:
        credential: What was replaced.
        service: Of this master; the nodes are assumed to be started in the same way.
        behind: Skipped nodes that have not taken the last step.
        secrets: Whether each Secret with a ServiceAccount token has a new one.
    """
    directory = service.directory
    data_dir = f"--data-dir {directory}"
    nodes = ", ".join(behind)
    tasks: list[str] = []
    result = ""
    match credential:
        case RotatedCredential.TOKEN:
            result = (
                "Every master refuses the old join token. "
                f"The new one is in {directory}/join.token."
            )
            tasks.append("After a leak, look for Nodes that are not yours: kubectl get nodes")
        case RotatedCredential.SERVICE_ACCOUNT:
            result = "Every master refuses the tokens of the old key."
            tasks.append("Restart pods that read their token only once; they get 401 now.")
            tasks.append("Recreate the tokens of 'kubectl create token' that are still needed.")
            tasks.append(_NEW_KUBECONFIGS)
            if renewed := ", ".join(name for name, new in secrets.items() if new):
                tasks.append(f"Replace the copies of the tokens in these Secrets: {renewed}")
            if stale := ", ".join(name for name, new in secrets.items() if not new):
                tasks.append(f"Create these Secrets again, which have no valid token: {stale}")
            if behind:
                tasks.append(
                    f"On {nodes}, so that the pods get new tokens: {RestartMachine(service)}."
                )
        case RotatedCredential.CA:
            result = "Every master refuses the certificates of the old CA."
            tasks += [
                f"Replace all copies of {directory}/admin.kubeconfig; for kubectl's own file: "
                f"wherry kubeconfig merge {data_dir}",
                _NEW_KUBECONFIGS,
                "Give other users the new pki/ca.crt, and new certificates.",
                "Restart pods that read ca.crt only once, unless they started after the step "
                "'trust'.",
                "After a leak, continue with 'wherry docs rotation#after-a-leak'.",
            ]
            if behind:
                tasks.append(
                    f"On {nodes}, which may still trust the old CA: {StopMachine(service)}, remove "
                    "pki/ca.crt, and run 'wherry join' with a token from "
                    "'wherry token create --node NAME'."
                )
    tasks.append(
        f"Make a backup, since earlier ones hold the old credential: wherry backup FILE {data_dir}"
    )
    return "\n".join((result, "Still to do:", *(f"* {task}" for task in tasks)))
