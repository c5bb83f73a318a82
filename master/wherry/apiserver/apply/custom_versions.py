"""Shows a custom resource to each field manager in the version that the manager used. Pure.

Only the conversion webhook knows that `spec.paused` of v1alpha1 is `spec.suspend` of v1, and which
objects must be converted depends on its earlier answers. So a computation that lacks an answer ends
with `ConversionNeededError`; the registry calls the webhook, records the answer, and computes
again. A write whose managers all use one version never needs an answer.
"""

from collections.abc import Iterable

import orjson

from wherry.api import Object
from wherry.apiserver.apply.fieldset import FieldSet, difference, union
from wherry.apiserver.apply.managed_fields import ManagedFieldsEntry
from wherry.apiserver.apply.merge import Pruning
from wherry.apiserver.apply.merge_strategies import MergeType, custom_merge_type
from wherry.kinds.custom.version import CustomVersion


class ConversionNeededError(Exception):
    """The caller must have the webhook convert `object` to `api_version`, and try again."""

    def __init__(self, obj: Object, api_version: str) -> None:
        super().__init__(api_version)
        self.object = obj
        self.api_version = api_version


class CustomVersions:
    """The versions of a custom kind, with the webhook's answers for one write."""

    def __init__(self, requested: CustomVersion) -> None:
        self._requested = requested
        self._has_webhook = requested.webhook is not None
        self._answers: dict[tuple[str, bytes], Object] = {}

    def record_answer(self, needed: ConversionNeededError, converted: Object) -> None:
        """Keep the webhook's answer for the next computation."""
        self._answers[needed.api_version, orjson.dumps(needed.object)] = converted

    def ignore_webhook(self) -> None:
        """From now on, assume that a field has the same path in all versions."""
        self._has_webhook = False

    def type_in(self, api_version: str) -> MergeType:
        """Return the server-side apply type of a version."""
        return custom_merge_type(self._requested, self._defined_version(api_version))

    def convert(self, obj: Object, api_version: str) -> Object:
        """Return `obj` with the fields of `api_version`.

        Raises:
            ConversionNeededError: the webhook has not converted this object yet.
        """
        api_version = self._defined_version(api_version)
        if not self._has_webhook or obj.get("apiVersion", api_version) == api_version:
            return obj
        converted = self._answers.get((api_version, orjson.dumps(obj)))
        if converted is None:
            raise ConversionNeededError(obj, api_version)
        return converted

    def prune(
        self, merged: Object, last: ManagedFieldsEntry, managers: Iterable[ManagedFieldsEntry]
    ) -> Object:
        """Return `merged` without the fields of `last` that none of `managers` owns in any version.

        All fields of `last` are removed in its version. The rest is then converted to the version
        of each manager, whose fields are put back. What is still missing has been given up.
        """
        last_version = self._version_of(last)
        owned: dict[str, FieldSet] = {last_version: {}}
        for each in managers:
            version = self._version_of(each)
            owned[version] = union(owned.get(version, {}), each.fields)
        if not difference(last.fields, owned[last_version]):
            return merged
        prunings = {
            version: Pruning(self.convert(merged, version), self.type_in(version))
            for version in owned
        }
        rest = prunings[last_version].without(last.fields)
        # A struct may be owned in one version, and a field inside it in another. Either version
        # may come first, so several versions need a second pass.
        passes = 2 if len(owned) > 1 else 1
        for _ in range(passes):
            for version, fields in owned.items():
                rest = prunings[version].put_back(self.convert(rest, version), fields)
        rest = self.convert(rest, last_version)
        pruned = prunings[last_version].without_missing(rest, last.fields)
        if pruned == self.convert(merged, last_version):
            return merged
        return self.convert(pruned, self._requested.api_version)

    def _version_of(self, entry: ManagedFieldsEntry) -> str:
        if not self._has_webhook:
            return self._requested.api_version
        return self._defined_version(entry.manager.api_version)

    def _defined_version(self, api_version: str) -> str:
        """Return the request's version in place of one that the definition no longer has."""
        requested = self._requested
        return api_version if api_version in requested.schemas else requested.api_version
