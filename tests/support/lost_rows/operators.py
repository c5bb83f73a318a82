"""Two played operators, each for one database `pg` with one volume and a password.

`Owning` does what CloudNativePG was seen to do, and has a finalizer. `Unowning` follows the source
of Zalando's operator: it sets no owners and no finalizer, and cleans up after its object has gone.
"""

import base64
import secrets
from typing import Any

from support.clusters.gitops import application, owned, stateful_set
from support.clusters.kept import claim
from support.clusters.kit import named
from support.lost_rows.site import Rest
from wherry.api import kinds as k
from wherry.api.kinds import Kind

FINALIZER = "example.com/cleanup"


def is_terminating(obj: Any) -> bool:
    return obj is not None and "deletionTimestamp" in obj["metadata"]


class Operator:
    claim: str
    secret: str
    pod: str

    def __init__(self, rest: Rest, kind: Kind, selector: dict[str, str]) -> None:
        self._rest = rest
        self.kind = kind
        self._pod_settings = {"nodeSelector": selector}
        self._has_written = False

    def reconcile(self) -> bool:
        """Look at the database once; tell whether that has changed anything."""
        self._has_written = False
        self._reconcile(self._rest.get(self.kind, "pg"))
        return self._has_written

    def _reconcile(self, obj: Any) -> None:
        raise NotImplementedError

    def _write(self, method: str, kind: Kind, name: str = "", body: Any = None) -> Any:
        done = self._rest.send(method, kind, name, body, by="operator", account="operator")
        self._has_written |= done is not None
        return done

    def _write_status(self, obj: Any) -> None:
        if "status" not in obj:
            self._write("PATCH", self.kind, "pg/status", {"status": {"seen": True}})

    def _ensure(self, kind: Kind, body: Any) -> Any:
        body["metadata"]["labels"] = {"cluster": "pg"}
        return self._rest.get(kind, body["metadata"]["name"]) or self._write("POST", kind, "", body)

    def _new_secret(self) -> Any:
        password = base64.b64encode(secrets.token_hex(4).encode()).decode()
        return named("Secret", self.secret, data={"password": password})


class Owning(Operator):
    claim = "pg-1"
    secret = "pg-app"
    pod = "pg-1"

    def _reconcile(self, obj: Any) -> None:
        if obj is None:
            return
        meta = obj["metadata"]
        finalizers = meta.get("finalizers", [])
        if is_terminating(obj):
            if FINALIZER in finalizers and not self._write("DELETE", k.POD, self.pod):
                self._set_finalizers(obj, [each for each in finalizers if each != FINALIZER])
            return
        if FINALIZER not in finalizers:
            self._set_finalizers(obj, [*finalizers, FINALIZER])
        found = self._rest.get(k.PERSISTENT_VOLUME_CLAIM, self.claim)
        if found and "status" not in obj:
            if found["metadata"].get("ownerReferences"):
                return
            self._write(
                "PATCH", k.PERSISTENT_VOLUME_CLAIM, self.claim, owned({"metadata": {}}, obj)
            )
        self._write_status(obj)
        self._ensure(k.SECRET, owned(self._new_secret(), obj))
        if not obj["spec"]["instances"]:
            self._write("DELETE", k.POD, self.pod)
        elif not is_terminating(found):
            self._ensure(k.PERSISTENT_VOLUME_CLAIM, owned(claim(self.claim), obj))
            spec = application("pg", self.claim)["spec"]["template"]["spec"] | self._pod_settings
            self._ensure(k.POD, owned(named("Pod", self.pod, spec=spec), obj))

    def _set_finalizers(self, obj: Any, finalizers: list[str]) -> None:
        meta = {"resourceVersion": obj["metadata"]["resourceVersion"], "finalizers": finalizers}
        self._write("PATCH", self.kind, "pg", {"metadata": meta})


class Unowning(Operator):
    claim = "data-pg-0"
    secret = "app.pg.credentials"
    pod = "pg-0"
    _knows_it = False

    def _reconcile(self, obj: Any) -> None:
        if obj is None:
            if self._knows_it:
                self._write("DELETE", k.STATEFUL_SET, "pg")
                self._write("DELETE", k.PERSISTENT_VOLUME_CLAIM, self.claim)
                self._write("DELETE", k.SECRET, self.secret)
            self._knows_it = False
            return
        self._knows_it = True
        self._write_status(obj)
        self._ensure(k.SECRET, self._new_secret())
        wanted = stateful_set("pg", obj["spec"]["instances"])
        wanted["spec"]["template"]["spec"] |= self._pod_settings
        found = self._ensure(k.STATEFUL_SET, wanted)
        if found and found["spec"]["replicas"] != obj["spec"]["instances"]:
            patch = {"spec": {"replicas": obj["spec"]["instances"]}}
            self._write("PATCH", k.STATEFUL_SET, "pg", patch)
