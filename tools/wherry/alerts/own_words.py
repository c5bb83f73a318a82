"""Words an alert without quoting anything: fixed sentences, and the names of objects. Pure.

The sentences of `wherry why` and `wherry status` quote Events, conditions, probes and the errors of
other programs. Any of those can hold a password, and no filter knows them all. So an alert without
the setting `logs` takes nothing from them but the reason, by which it looks up a sentence here.
"""

from typing import Final

from wherry.explain.answer import Answer, printable_line

_UNKNOWN: Final = "does not work"
_REASONS: Final = {
    "ConditionFailed": "reports a failure in its status",
    "Terminating": "cannot be deleted",
    "FinalizerPending": "cannot be deleted, because a finalizer is left",
    "DiscoveryFailed": "waits for an API that does not answer",
    "BrokenReference": "refers to something that is missing",
    "NotFound": "does not exist",
    "KeyNotFound": "lacks a key that is needed",
    "PortNotFound": "lacks a port that is needed",
    "NoLeader": "has no leader",
    "WebhookFails": "has a webhook that fails",
    "OperatorDown": "has an operator that does not run",
    "Unschedulable": "fits on no node",
    "NoNodes": "waits, because the cluster has no node",
    "SchedulerNotFound": "names a scheduler that does not run",
    "ErrImagePull": "cannot pull its image",
    "ErrImageNeverPull": "needs an image that its node lacks",
    "InvalidImageName": "has an invalid image name",
    "CreateContainerConfigError": "has a container that cannot be configured",
    "FailedMount": "cannot mount a volume",
    "FailedAttachVolume": "cannot attach a volume",
    "FailedCreatePodSandBox": "gets no sandbox or no network",
    "CannotStart": "has a container that cannot start",
    "ContainerExited": "has a container that keeps exiting",
    "Restarting": "has containers that keep restarting",
    "OOMKilled": "has a container that runs out of memory",
    "ProbeFailed": "fails a probe",
    "Evicted": "was evicted",
    "PodFailed": "has failed",
    "TerminationOverdue": "does not end",
    "ProgressDeadlineExceeded": "has a rollout that makes no progress",
    "FailedCreate": "cannot create its pods",
    "SharedDataFolder": "has database replicas that share one data folder",
    "ReleasePending": "has a Helm release that is stuck",
    "JobFailed": "has a failed run",
    "SelectorMatchesNoPod": "selects no pod",
    "NoEndpoints": "has no ready pod",
    "TargetPortNotFound": "has a targetPort that its pods lack",
    "NotListening": "leads to a port on which nothing listens",
    "NetworkPolicyDenies": "is blocked by a NetworkPolicy",
    "NoExternalAddress": "has no external address",
    "NoIngressClass": "has no IngressClass",
    "NoAddress": "has no address",
    "NotAccepted": "is not accepted by its controller",
    "Closed": "is closed, because a protection cannot be enforced",
    "OldConfiguration": "is served with an old configuration",
    "BackendNotReady": "has a backend that is not ready",
    "CertificateExpired": "has a certificate that has expired",
    "CertificateExpiring": "has a certificate that expires soon",
    "CertificateNotIssued": "gets no certificate",
    "TokenExpired": "has a token that has expired",
    "ClaimPending": "gets no volume",
    "NoMatchingVolume": "finds no volume that fits",
    "StorageClassNotFound": "names a StorageClass that does not exist",
    "ProvisionerNotFound": "has no provisioner",
    "VolumeNodeNotFound": "has its volume on a node that is gone",
    "VolumeLost": "has lost its volume",
    "NoRecentBackup": "has no recent backup",
    "VerificationFailed": "has a backup that has failed its verification",
    "LiveDatabaseCopy": "is backed up as the files of a running database",
    "MissingRequest": "cannot scale, because its pods lack a resource request",
    "NoMetrics": "cannot scale, because it gets no metrics",
    "NodeNotReady": "is not ready, or cannot be reached",
    "NodePressure": "is short of disk, memory or pids, or has no network",
    "PeerUnreachable": "cannot reach the pods of another node",
    "ProcessProblem": "has a process of Wherry that reports a problem",
    "QuotaUsedUp": "is used up",
    "NoDisruptionsAllowed": "allows no eviction",
}
_UNQUOTING_TOPICS: Final = frozenset(
    {"disk", "quota", "clock", "certificates", "last backup", "last snapshot", "users"}
)
"""The topics of `wherry status` whose rows have only sizes, times and names."""


def describe_reason(subject: str, reason: str) -> str:
    """Return a sentence on what is wrong with the object `subject`."""
    return f"{printable_line(subject)} {_REASONS.get(reason, _UNKNOWN)}."


def describe_answer(answer: Answer) -> str:
    """Return a sentence on what is wrong with the object of `answer`."""
    return describe_reason(answer.kubectl_name, answer.reason)


def why_remedy(namespace: str) -> str:
    """Return the line that names the command with all that the alert leaves out."""
    where = f"-n {printable_line(namespace)}" if namespace else "-A"
    return f"What helps: run 'wherry why {where}' for the cause and the remedy."


def describe_check(source: str, topic: str, text: str) -> str:
    """Return the `text` of a failing check of `wherry status`, or a sentence in its place."""
    if topic in _UNQUOTING_TOPICS:
        return text
    machine = source.partition("/")[2]
    return (
        f"The check '{topic}' fails on {machine or 'the masters'}.\n"
        f"What helps: run 'wherry status' on {machine or 'a master'} for the cause and the remedy."
    )
