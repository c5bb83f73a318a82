"""The kind Scale, which `scale` subresources return and which is never stored. Pure."""

from wherry.api.kinds import Kind
from wherry.kinds.columns import build_columns
from wherry.kinds.resource import Resource

SCALE_VIEW = Resource(
    Kind("autoscaling", "v1", "Scale", "scales"),
    columns=build_columns(
        "Name",
        ("Desired:integer", "spec.replicas", 0),
        ("Available:integer", "status.replicas", 0),
        "Age",
    ),
    answered_by="workloads",
)
