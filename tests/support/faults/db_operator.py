"""An operator with a bug for each kind of fault and evidence: `python -S db_operator.py [BUG]`.

An App gets a password, a Secret with a URL that contains it, a ConfigMap with its options, and as
many claims as its size. Like a Go manager, it takes a leader's Lease, reports Events, and dates its
condition. Without an argument it is right. No bug fails `scenario` on a quiet cluster:

    mismatch     the URL gets the password of this attempt, also if an earlier one is stored
    rotate       it draws a new password until the App is ready
    swallow      it takes a failed list of claims for an empty one
    memory       only its memory knows the size before, and so which claims are too many
    reset        it deletes the ConfigMap of each App that it finds at its start
    collect      it deletes claims whose App is not in its first list, which may be old
    hasty        it takes a claim that is being deleted for one that stays
    blind        after a conflict it writes the same App with the new resourceVersion
    greedy       it removes all finalizers with its own
    merge        it never removes an option from the ConfigMap
    unowned      the ConfigMap has no owner
    inherit      it takes the dependents of an earlier App of that name for its own
    deaf         it watches again only after an error
    restless     it writes a new date into the status at each event
"""

import http.client
import os
import queue
import runpy
import sys
import threading
import uuid
from base64 import b64decode
from datetime import UTC, datetime
from pathlib import Path

BASE = runpy.run_path(str(Path(__file__).with_name("app_operator.py")))
APPS, SECRETS, CONFIG_MAPS = (BASE[name] for name in ("APPS", "SECRETS", "CONFIG_MAPS"))
CLAIMS = "/api/v1/namespaces/default/persistentvolumeclaims"
EVENTS = "/api/v1/namespaces/default/events"
LEASES = "/apis/coordination.k8s.io/v1/namespaces/default/leases"
FINALIZER = "example.com/claims"
CLAIM = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}


class Operator(BASE["Operator"]):
    def __init__(self, kubeconfig, bug):
        super().__init__(kubeconfig, bug)
        self.identity = f"host_{uuid.uuid4()}"
        self.wake = queue.SimpleQueue()
        self.sizes = {}
        self.is_new = True

    def lead(self):
        """Unlike a real manager, it would wait for a dead leader's Lease for ever."""
        spec = {"holderIdentity": self.identity}
        lease = self.ensure(LEASES, "leader", spec=spec) or self.call("GET", f"{LEASES}/leader")
        if lease["spec"].get("holderIdentity", "") not in ("", self.identity):
            raise OSError("another process leads")
        self.call("PUT", f"{LEASES}/leader", lease | {"spec": spec})

    def watch(self, path):
        while True:
            watching = self.connect()
            watching.request("GET", f"{path}?watch=true")
            line = b""
            for line in watching.getresponse():
                self.wake.put(line)
            if self.bug == "deaf" and b'"ERROR"' not in line:
                return
            self.wake.put(None)

    def put(self, path, obj):
        if self.call("PUT", path, obj) is None and self.bug == "blind":
            obj["metadata"]["resourceVersion"] = self.call("GET", path)["metadata"][
                "resourceVersion"
            ]
            self.call("PUT", path, obj)

    def is_inherited(self, app, obj):
        uids = {owner["uid"] for owner in obj["metadata"].get("ownerReferences", ())}
        return self.bug != "inherit" and uids - {app["metadata"]["uid"]}

    def own(self, app, path, suffix, **fields):
        """Create or update a dependent."""
        name = f"{app['metadata']['name']}-{suffix}"
        owner = {key: app["metadata"][key] for key in ("name", "uid")}
        owners = [owner | {"apiVersion": "example.com/v1", "kind": "App", "controller": True}]
        meta = {"name": name, "ownerReferences": [] if self.bug == "unowned" else owners}
        if (old := self.call("GET", f"{path}/{name}")) is None:
            self.call("POST", path, {"metadata": meta, **fields})
        elif self.is_inherited(app, old):
            raise OSError(f"{name} belongs to an earlier App")
        elif "stringData" in fields or old.get("data") != fields["data"]:
            if self.bug == "merge" and "data" in fields:
                fields["data"] = old["data"] | fields["data"]
            if self.call("PUT", f"{path}/{name}", old | fields) is None:
                raise OSError("a conflict")

    def secrets(self, app):
        name = app["metadata"]["name"]
        password = os.urandom(8).hex()
        stored = self.call("GET", f"{SECRETS}/{name}-password")
        if stored and self.is_inherited(app, stored):
            raise OSError("the password belongs to an earlier App")
        if stored is None or (self.bug == "rotate" and "status" not in app):
            self.own(app, SECRETS, "password", stringData={"password": password})
        elif self.bug != "mismatch":
            password = b64decode(stored["data"]["password"]).decode()
        if "status" not in app:
            self.own(app, SECRETS, "client", stringData={"url": f"db://app:{password}@{name}"})

    def scale(self, name, size):
        """Return whether the claims are as they should be."""
        try:
            items = self.call("GET", f"{CLAIMS}?labelSelector=app={name}")["items"]
        except OSError:
            if self.bug != "swallow":
                raise
            items = []
        actual = {each["metadata"]["name"]: each["metadata"] for each in items}
        desired = {f"{name}-{number}" for number in range(size)}
        surplus = actual.keys() - desired
        if self.bug == "memory" and self.sizes.get(name, 0) <= size > 0:
            surplus = set()
        for claim in sorted(surplus):
            if "deletionTimestamp" not in actual[claim]:
                self.call("DELETE", f"{CLAIMS}/{claim}")
        for claim in sorted(desired - actual.keys()):
            meta = {"name": claim, "labels": {"app": name}}
            self.call("POST", CLAIMS, {"metadata": meta, "spec": CLAIM})
        self.sizes[name] = size
        return not any("deletionTimestamp" in actual.get(claim, ()) for claim in desired)

    def reconcile(self, app):
        meta = app["metadata"]
        path = f"{APPS}/{app['metadata']['name']}"
        finalizers = meta.get("finalizers", [])
        if "deletionTimestamp" in meta:
            if FINALIZER in finalizers:
                self.scale(meta["name"], 0)
                others = [each for each in finalizers if each != FINALIZER and self.bug != "greedy"]
                self.put(path, app | {"metadata": meta | {"finalizers": others}})
            return
        if FINALIZER not in finalizers:
            self.put(path, app | {"metadata": meta | {"finalizers": [*finalizers, FINALIZER]}})
            return
        is_done = app.get("status", {}).get("observedGeneration") == meta["generation"]
        if self.bug == "reset" and self.is_new and "status" in app:
            self.call("DELETE", f"{CONFIG_MAPS}/{meta['name']}-config")
        self.own(app, CONFIG_MAPS, "config", data=app["spec"]["options"])
        if is_done and self.bug != "restless":
            return
        self.secrets(app)
        if self.scale(meta["name"], app["spec"]["size"]) or self.bug == "hasty":
            now = datetime.now(UTC).isoformat()
            ready = {"type": "Ready", "status": "True", "lastTransitionTime": now}
            status = {"observedGeneration": meta["generation"], "conditions": [ready]}
            self.call("PUT", f"{path}/status", app | {"status": status})
            about = {"kind": "App", "namespace": "default", "name": meta["name"]}
            self.call("POST", EVENTS, {"metadata": {"generateName": "e-"}, "involvedObject": about})

    def start(self):
        self.lead()
        known = {
            app["metadata"]["name"]
            for app in self.call("GET", f"{APPS}?resourceVersion=0")["items"]
        }
        if self.bug == "collect":
            for claim in self.call("GET", CLAIMS)["items"]:
                if claim["metadata"]["labels"]["app"] not in known:
                    self.call("DELETE", f"{CLAIMS}/{claim['metadata']['name']}")
        for path in (APPS, CLAIMS):
            threading.Thread(target=self.watch, args=[path], daemon=True).start()

    def step(self):
        for app in self.call("GET", APPS)["items"]:
            self.reconcile(app)
        self.is_new = False

    def retry(self, action):
        while True:
            try:
                return action()
            except (OSError, http.client.HTTPException) as error:
                print(error)
                self.connection.close()
                threading.Event().wait(0.05)

    def run(self):
        self.retry(self.start)
        while True:
            self.retry(self.step)
            self.wake.get()


def change(cluster, name, size, **options):
    kind = {"apiVersion": "example.com/v1", "kind": "App"}
    cluster.apply(kind | {"metadata": {"name": name}, "spec": {"size": size, "options": options}})
    cluster.wait(f"app/{name}", "condition=Ready")


def scenario(cluster, bug):
    """The operator's test: an App is created, shrinks and grows; another goes and comes back."""
    cluster.run([sys.executable, "-S", "-P", __file__, bug])
    change(cluster, "web", 3, cache="on", log="all")
    change(cluster, "web", 1, log="all")
    change(cluster, "web", 2, log="all")
    change(cluster, "old", 1, log="none")
    cluster.delete("app/old")
    cluster.wait("app/old", "delete")
    change(cluster, "old", 1, log="none")
    change(cluster, "old", 0, log="none")


if __name__ == "__main__":
    Operator(Path(os.environ["KUBECONFIG"]), "".join(sys.argv[1:])).run()
