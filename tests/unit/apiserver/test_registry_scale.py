"""The scale of a workload as a view: what is not asked for stays as it was, also in the old
object.
"""

from typing import Any

from wherry.api import kinds
from wherry.apiserver.registry.subresources.scale import apply_scale
from wherry.apiserver.verbs import ApiRequest
from wherry.kinds.catalogue import BUILT_IN


def test_scaling_does_not_share_metadata_with_the_old_object() -> None:
    """An update carries metadata over in place: a shared one made it forget all managers."""
    target = ApiRequest("update", BUILT_IN[kinds.DEPLOYMENT], "default", "web")
    managers = [{"manager": "kubectl"}]
    old: dict[str, Any] = {
        "metadata": {"name": "web", "resourceVersion": "1", "managedFields": managers},
        "spec": {"replicas": 1, "paused": True},
    }
    new = apply_scale(target, old, {"metadata": {"name": "web"}, "spec": {"replicas": 3}})
    assert new["spec"] == {"replicas": 3, "paused": True}
    new["metadata"].pop("managedFields")
    assert old["metadata"]["managedFields"] == managers
    assert old["spec"] == {"replicas": 1, "paused": True}
