"""The stand-ins for etcd and kube-apiserver, started as controller-runtime's envtest starts
them.
"""

import json
import subprocess
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from support.envtest import NAMESPACES, Suite, listens
from support.waiting import until

SHOP = f"{NAMESPACES}/shop"
POD = {"metadata": {"name": "p"}, "spec": {"containers": [{"name": "c", "image": "i"}]}}


def test_envtest_cluster_starts_without_nodes_or_extra_objects(tmp_path: Path) -> None:
    old = rsa.generate_private_key(65537, 2048)
    key = old.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    suite = Suite(tmp_path, token_key=key)
    with suite.running():
        assert suite.names(f"{SHOP}/configmaps") == []
        account = f"{SHOP}/serviceaccounts"
        assert suite.code("POST", account, {"metadata": {"name": "default"}}) == 201
        assert suite.code("POST", f"{account}/default/token", {"spec": {}}) == 201
        assert suite.code("POST", f"{SHOP}/pods", POD) == 201
        assert "volumes" not in suite.get(f"{SHOP}/pods/p")["spec"]
        assert suite.names("/api/v1/services") == ["kubernetes"]
        assert suite.names("/api/v1/nodes") == []


def test_gc_controllers_delete_dependents_and_namespaces_but_create_no_pods(tmp_path: Path) -> None:
    suite = Suite(tmp_path, "--controllers", "gc")
    with suite.running():
        spec = {"selector": {"a": "b"}, "template": POD | {"metadata": {"labels": {"a": "b"}}}}
        owners = f"{SHOP}/replicationcontrollers"
        assert suite.code("POST", owners, {"metadata": {"name": "o"}, "spec": spec}) == 201
        uid = suite.get(f"{owners}/o")["metadata"]["uid"]
        owner = {"apiVersion": "v1", "kind": "ReplicationController", "name": "o", "uid": uid}
        dependent = {"metadata": {"name": "d", "ownerReferences": [owner]}}
        assert suite.code("POST", f"{SHOP}/configmaps", dependent) == 201
        assert suite.code("DELETE", f"{owners}/o", {"propagationPolicy": "Background"}) == 200
        until(lambda: not suite.names(f"{SHOP}/configmaps"))
        assert suite.names(f"{SHOP}/pods") == suite.names(f"{SHOP}/events") == []
        size = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1"}}}
        volume = {"metadata": {"name": "c"}, "spec": size}
        assert suite.code("POST", f"{SHOP}/persistentvolumeclaims", volume) == 201
        assert suite.code("DELETE", SHOP) == 200
        until(lambda: suite.code("GET", SHOP) == 404)


def test_with_all_controllers_a_pod_runs_and_has_a_log(tmp_path: Path) -> None:
    suite = Suite(tmp_path, "--controllers", "all", "--nodes", "2")
    with suite.running():
        assert suite.names("/api/v1/nodes") == ["node-0", "node-1"]
        assert suite.code("POST", f"{SHOP}/pods", POD) == 201
        until(lambda: suite.get(f"{SHOP}/pods/p")["status"]["phase"] == "Running")
        assert suite.code("GET", f"{SHOP}/pods/p/log") == 200
        until(lambda: suite.names(f"{SHOP}/serviceaccounts") == ["default"])


def test_etcd_and_apiserver_stand_ins_exit_when_the_suite_is_killed(tmp_path: Path) -> None:
    suite = Suite(tmp_path)
    script = '"$1" "$2" & shift 2; "$@" & wait'
    with subprocess.Popen(["sh", "-c", script, "sh", *suite.etcd, *suite.apiserver]) as test:
        try:
            until(lambda: listens(suite.port) and listens(suite.etcd_port))
            with closing(HTTPConnection("127.0.0.1", suite.etcd_port)) as connection:
                connection.request("GET", "/health")
                assert json.load(connection.getresponse()) == {"health": "true"}
        finally:
            test.kill()
    until(lambda: not listens(suite.port) and not listens(suite.etcd_port))
