"""An operator that starts in a moment: `python -S app_operator.py [BUG]`.

An App gets a Secret with a random password, a ConfigMap, and an entry that is named after its uid.
A finalizer deletes all three. Without an argument the operator is right. Each bug passes every test
on a quiet cluster:

    crash    the ConfigMap is created only together with a new Secret
    stale    the App is taken from the list or watch, and not read again before the deletions
    missed   the entry is deleted at the DELETED event, and not under the finalizer
    resume   the operator dies when it lists an App that is ready already

With `exit` it ends at every API error, which is no bug: a kubelet starts it again.
"""

import base64
import http.client
import json
import os
import ssl
import sys
import time
from pathlib import Path

APPS = "/apis/example.com/v1/namespaces/default/apps"
SECRETS = "/api/v1/namespaces/default/secrets"
CONFIG_MAPS = "/api/v1/namespaces/default/configmaps"
FINALIZER = "example.com/cleanup"


class Operator:
    def __init__(self, kubeconfig: Path, bug: str) -> None:
        self.bug = bug
        config = json.loads(kubeconfig.read_text())
        cluster = config["clusters"][0]["cluster"]
        user = config["users"][0]["user"]
        authority = base64.b64decode(cluster["certificate-authority-data"]).decode()
        self.tls = ssl.create_default_context(cadata=authority)
        pair = kubeconfig.with_suffix(".pem")
        parts = (user["client-certificate-data"], user["client-key-data"])
        pair.write_bytes(b"".join(map(base64.b64decode, parts)))
        self.tls.load_cert_chain(pair)
        self.address = cluster["server"].removeprefix("https://")
        self.connection = self.connect()

    def connect(self):
        return http.client.HTTPSConnection(self.address, context=self.tls)

    def call(self, method, path, body=None):
        """Return the answer; None for 404 and 409, after which a watch event comes or has come."""
        headers = {"Content-Type": "application/json"}
        self.connection.request(method, path, body and json.dumps(body), headers)
        answer = self.connection.getresponse()
        data = json.loads(answer.read())
        if answer.status >= 400 and answer.status not in (404, 409):
            raise OSError(data["message"])
        return data if answer.status < 400 else None

    def ensure(self, path, name, **fields):
        """Create an object unless it exists; return it if it is new."""
        if self.call("GET", f"{path}/{name}"):
            return None
        return self.call("POST", path, {"metadata": {"name": name}, **fields})

    def reconcile(self, app):
        name = app["metadata"]["name"]
        path = f"{APPS}/{name}"
        if self.bug != "stale" and not (app := self.call("GET", path)):
            return
        meta = app["metadata"]
        if "deletionTimestamp" in meta:
            self.call("DELETE", f"{SECRETS}/{name}-password")
            self.call("DELETE", f"{CONFIG_MAPS}/{name}-config")
            if self.bug != "missed":
                self.call("DELETE", f"{CONFIG_MAPS}/entry-{meta['uid']}")
            others = [each for each in meta["finalizers"] if each != FINALIZER]
            self.call("PUT", path, app | {"metadata": meta | {"finalizers": others}})
        elif FINALIZER not in meta.get("finalizers", ()):
            self.call("PUT", path, app | {"metadata": meta | {"finalizers": [FINALIZER]}})
        else:
            password = {"password": os.urandom(8).hex()}
            if self.ensure(SECRETS, f"{name}-password", stringData=password) or self.bug != "crash":
                self.ensure(CONFIG_MAPS, f"{name}-config", data={"size": str(app["spec"]["size"])})
            self.ensure(CONFIG_MAPS, f"entry-{meta['uid']}")
            if "status" not in app:
                ready = {"conditions": [{"type": "Ready", "status": "True"}]}
                self.call("PUT", f"{path}/status", app | {"status": ready})

    def list_and_watch(self):
        listed = self.call("GET", f"{APPS}?resourceVersion=0")
        for app in listed["items"]:
            assert self.bug != "resume" or "status" not in app
            self.reconcile(app)
        watching = self.connect()
        revision = listed["metadata"]["resourceVersion"]
        watching.request("GET", f"{APPS}?watch=true&resourceVersion={revision}")
        for event in map(json.loads, watching.getresponse()):
            if event.get("type") in ("ADDED", "MODIFIED"):
                self.reconcile(event["object"])
            elif event.get("type") == "DELETED" and self.bug == "missed":
                self.call("DELETE", f"{CONFIG_MAPS}/entry-{event['object']['metadata']['uid']}")

    def run(self):
        while True:
            try:
                self.list_and_watch()
            except (OSError, http.client.HTTPException) as error:
                if self.bug == "exit":
                    raise
                print(error)
                self.connection.close()
                time.sleep(0.05)


if __name__ == "__main__":
    Operator(Path(os.environ["KUBECONFIG"]), "".join(sys.argv[1:])).run()
