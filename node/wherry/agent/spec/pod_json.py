"""Keeps a pod's JSON beside its view. Pure.

The checkpoint holds that JSON, so an agent that is upgraded while every master is dead finds the
fields that its predecessor did not know.
"""

from typing import Any

import msgspec

from wherry.agent.spec.views import Pod
from wherry.api.objects import Decoder

_decode = Decoder(Pod)


def decode_pod(raw: bytes) -> Pod:
    """Return the view with its source."""
    return msgspec.structs.replace(_decode(raw), raw=raw)


def pod_json(pod: Pod) -> dict[str, Any]:
    """Return the pod as it came; hollow nodes keep only the fields of the view."""
    whole: dict[str, Any] = msgspec.json.decode(pod.raw or msgspec.json.encode(pod))
    parts = {key: part for key, part in whole.items() if key not in ("raw", "rejection")}
    return {"kind": "Pod", "apiVersion": "v1", **parts}
