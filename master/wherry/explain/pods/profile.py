"""Finds the scheduler profile that is responsible for a pod's `schedulerName`. Pure.

The leader of each scheduler publishes its configuration in its Lease.
"""

from dataclasses import dataclass

from wherry.api.errors import ForbiddenError
from wherry.api.kinds import LEASE
from wherry.api.objects import Lease
from wherry.explain import leader
from wherry.explain.reader import CachedReader
from wherry.scheduler.config.configuration import PUBLISHED, decode, read_document
from wherry.scheduler.config.profiles import profiles_of
from wherry.scheduler.framework import Profile
from wherry.scheduler.plugins.default import DEFAULT_PROFILE


@dataclass(frozen=True, slots=True)
class Responsible:
    """The profile that a pod is scheduled by, and the Lease of its scheduler."""

    profile: Profile
    lease: str


def responsible(name: str, reader: CachedReader) -> Responsible | None:
    """Return the profile and Lease of the scheduler `name`; None if no Lease publishes it."""
    for lease in _leases(reader):
        for profile in _told(lease):
            if profile.name == name:
                return Responsible(profile, lease.metadata.name)
    return Responsible(DEFAULT_PROFILE, leader.SCHEDULER) if name == DEFAULT_PROFILE.name else None


def _leases(reader: CachedReader) -> list[Lease]:
    try:
        found = reader.all(LEASE, Lease, "kube-system")
    except ForbiddenError:
        return []
    return [lease for lease in found if lease.metadata.annotations.get(PUBLISHED)]


def _told(lease: Lease) -> list[Profile]:
    """Return the profiles that a scheduler publishes in its Lease's annotation.

    The list is empty if they cannot be decoded, as for a version with other plugins.
    """
    try:
        return profiles_of(decode(read_document(lease.metadata.annotations[PUBLISHED])))
    except (ValueError, TypeError):
        return []
