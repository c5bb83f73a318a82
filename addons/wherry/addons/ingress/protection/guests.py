"""Keeps other namespaces off a host that its owner protects. Pure.

A browser sends a host's cookies to every path of it, so a backend at `/x` gets the session that
opens `/`. Namespaces therefore share only open hosts.

A login server is the exception. Its Ingress for `/oauth2` is often in its own namespace, and
`auth-url` sends it those cookies anyway. The owner admits any other by the annotation `GUESTS`.
"""

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final

from wherry.addons.ingress import input_validation
from wherry.addons.ingress.host_ownership import HostOwners
from wherry.addons.ingress.ingress import TranslatedIngress
from wherry.addons.ingress.routes.attachment import RouteState
from wherry.addons.ingress.routing_table import Rule, owner_namespace

GUESTS: Final = "wherry.io/share-host-with"
"""On any Ingress or route of a host's owner: the namespaces that may add paths to that host."""


@dataclass(slots=True)
class _OwnedHost:
    """What the rules of a host's owner say about it."""

    protector: str = ""
    guests: set[str] = field(default_factory=set)
    login_services: set[str] = field(default_factory=set)
    login_paths: set[str] = field(default_factory=set)

    def add(self, rule: Rule) -> None:
        # 500 is the answer for a missing backend, and says nothing about a protection.
        if rule.action.restricts_access and rule.action.status != 500:
            self.protector = self.protector or rule.owner
        if forward := rule.action.forward:
            self.login_services.add(forward.to.service.partition(":")[0])
            if forward.host.partition(":")[0] == rule.match.host:
                self.login_paths.add(forward.path)

    def admits(self, rule: Rule) -> bool:
        action = rule.action
        if not self.protector or owner_namespace(rule) in self.guests:
            return True
        if action.redirect or action.status:  # no backend gets the request
            return True
        if action.service and action.service.partition(":")[0] in self.login_services:
            return True
        below = f"{rule.match.path.rstrip('/')}/"
        return below != "/" and any(f"{each}/".startswith(below) for each in self.login_paths)


def refuse_guests(
    owners: HostOwners, ingresses: Sequence[TranslatedIngress], routes: Sequence[RouteState]
) -> None:
    """Remove the rules that other namespaces add to a protected host, and say why."""
    hosts = defaultdict[str, _OwnedHost](_OwnedHost)
    objects = [(each.ingress.metadata, list(each.rules)) for each in ingresses]
    objects += [(each.route.metadata, list(each.rules)) for each in routes]
    for meta, rules in objects:
        guests = input_validation.split_list(meta.annotations.get(GUESTS, ""))
        for rule in rules:
            host = rule.match.host
            if not host.startswith("*") and owners.owner_namespace(host) == meta.namespace:
                hosts[host].add(rule)
                hosts[host].guests.update(guests)

    def why_refused(rule: Rule) -> str:
        host = rule.match.host
        namespace = owner_namespace(rule)
        if namespace == owners.owner_namespace(host) or hosts[host].admits(rule):
            return ""
        return (
            f"{host} is protected by {hosts[host].protector}, and its cookies would reach "
            f"namespace {namespace}; to allow that, annotate that object with {GUESTS}={namespace}"
        )

    for each in ingresses:
        if reasons := dict.fromkeys(filter(None, map(why_refused, each.rules))):
            each.rules = [rule for rule in each.rules if not why_refused(rule)]
            each.warnings[:0] = [("ProtectedHost", why) for why in reasons]
    for route in routes:
        for rule, index in list(route.rules.items()):
            if why := why_refused(rule):
                del route.rules[rule]
                route.invalid[index] = why
