"""AlwaysPullImages: a pod cannot use a private image just because its node has it already.

Source: kubernetes `plugin/pkg/admission/alwayspullimages`.
"""

from collections.abc import Iterator

from wherry.api import Object, kinds
from wherry.api.kinds import Kind
from wherry.apiserver.admission.chain import AdmissionAttempt, AdmissionOperation, AdmissionPlugin
from wherry.apiserver.admission.object_reader import AdmissionView
from wherry.apiserver.bodies.patch import copy_json
from wherry.kinds.rules import fields


class AlwaysPullImages(AdmissionPlugin):
    """Sets every pull policy to Always in a pod that is new or gets a new image."""

    def handles(self, operation: AdmissionOperation, kind: Kind, subresource: str) -> bool:
        """Apply to writes of pods."""
        return kind == kinds.POD and not subresource and operation is not AdmissionOperation.DELETE

    async def mutate(self, attempt: AdmissionAttempt, view: AdmissionView) -> None:
        """Set every pull policy to Always if the pod has a new image."""
        if _has_new_image(attempt):
            attempt.object["spec"] = copy_json(attempt.object["spec"])
            for _, holder, field in _pull_policy_fields(attempt.object):
                holder[field] = "Always"

    async def validate(self, attempt: AdmissionAttempt, view: AdmissionView) -> None:
        """Refuse a pull policy other than Always, which a mutating webhook may have set."""
        for path, holder, field in (
            _pull_policy_fields(attempt.object) if _has_new_image(attempt) else ()
        ):
            if holder.get(field) != "Always":
                cause = fields.unsupported(f"{path}.{field}", holder.get(field, ""), ["Always"])
                raise attempt.forbidden_error(f"{cause.field}: {cause.message}")


def _pull_policy_fields(pod: Object) -> Iterator[tuple[str, Object, str]]:
    """Yield (field path, object, pull policy field name) for containers and image volumes."""
    for field in ("initContainers", "containers", "ephemeralContainers"):
        for index, container in enumerate(pod["spec"].get(field, ())):
            yield f"spec.{field}[{index}]", container, "imagePullPolicy"
    for index, volume in enumerate(pod["spec"].get("volumes", ())):
        if "image" in volume:
            yield f"spec.volumes[{index}].image", volume["image"], "pullPolicy"


def _has_new_image(attempt: AdmissionAttempt) -> bool:
    return attempt.old is None or not _images(attempt.object) <= _images(attempt.old)


def _images(pod: Object) -> set[str]:
    return {holder.get("image", "") for _, holder, _ in _pull_policy_fields(pod)}
