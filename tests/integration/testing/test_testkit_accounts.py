"""An operator with a ServiceAccount: its pod's files, admission plugins, and its 403s."""

import os
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from support.clusters.kit import cluster as cluster
from support.clusters.kit import deployment, named
from support.waiting import until
from wherry.api.errors import ConfigError, ForbiddenError
from wherry.testing import Client, Cluster

FILES = "/var/run/secrets/kubernetes.io/serviceaccount"
PLUGIN = "OwnerReferencesPermissionEnforcement"
RBAC = "rbac.authorization.k8s.io/v1"
IN_CLUSTER = f"""
import json, os, ssl, urllib.request
url = "https://{{KUBERNETES_SERVICE_HOST}}:{{KUBERNETES_SERVICE_PORT}}".format(**os.environ)
headers = {{"Authorization": "Bearer " + open("{FILES}/token").read(), "Content-Type": "application/json"}}
review = urllib.request.Request(url + "/apis/authentication.k8s.io/v1/selfsubjectreviews", b"{{}}", headers)
tls = urllib.request.HTTPSHandler(context=ssl.create_default_context(cafile="{FILES}/ca.crt"))
answer = json.load(urllib.request.build_opener(urllib.request.ProxyHandler({{}}), tls).open(review))
print(answer["status"]["userInfo"]["username"], open("{FILES}/namespace").read())
"""  # noqa: E501
ENTER = """
import ctypes, os, subprocess, sys
from pathlib import Path
from wherry.testing.in_cluster_config import InPodEnvironment
from wherry.testing.processes import OperatorProcess

if os.geteuid() == 0:
    os.setgid(4321), os.setuid(4321)
    ctypes.CDLL(None).prctl(4, 1)  # dumpable again, as after a login
if sys.argv[2] == "refused":
    ctypes.CDLL = lambda *_, **__: None  # a C library without the calls
work = Path(sys.argv[1])
script = 'id -u; echo "$KUBERNETES_SERVICE_PORT"; cat $0/namespace; echo; ls -d /var/run/lock/'
process = OperatorProcess(["sh", "-c", script, sys.argv[3]], {"PATH": "/usr/bin:/bin"}, "/", work / "out", "")
process.in_pod = InPodEnvironment(work / "files", 1234)
process.in_pod.write("token", "system", b"")
process.start()
os.waitpid(process.pid, 0)
print(os.geteuid(), (work / "out").read_text(), sep="\\n", end="")
"""  # noqa: E501


def needs_user_namespaces():
    if subprocess.run(["unshare", "-Urm", "true"], capture_output=True, check=False).returncode:
        pytest.skip("this machine has no user namespaces")


def output_of(operator):
    until(lambda: operator.returncode is not None, "the operator's end")
    return operator.output


def test_operator_gets_in_cluster_credentials_without_changing_the_host(cluster):
    needs_user_namespaces()
    before = Path(FILES).exists()
    operator = cluster.run([sys.executable, "-S", "-c", IN_CLUSTER], service_account="kept/default")
    assert output_of(operator) == "system:serviceaccount:kept:default kept\n"
    operator.start()
    assert output_of(operator) == 2 * "system:serviceaccount:kept:default kept\n"
    assert Path(FILES).exists() == before
    with pytest.raises(ConfigError, match="/no/such: No such file"):
        cluster.run(["/no/such"], service_account="kept/default")
    script = f'echo "$KUBERNETES_SERVICE_HOST"; grep -sx kept {FILES}/namespace'
    plain = cluster.run(["sh", "-c", script], service_account="kept/default", as_in_pod=False)
    assert output_of(plain) == "\n"


IN_A_POD_OF_THE_USUAL_CLUSTER = """
import kopf, kr8s, lightkube, os, pathlib, sys
from wherry.testing.client_library_defaults import default_cluster

usual = kr8s.api()
with default_cluster(pathlib.Path(sys.argv[1])):
    print(kr8s.api().auth.server)
    logins = (kopf.login_with_service_account, kopf.login_with_kubeconfig)
    found = [login(settings=kopf.OperatorSettings()) for login in logins]
    print(max(found, key=lambda each: each.priority).server)
    try:
        assert lightkube.KubeConfig.from_env().get().cluster.server != usual.auth.server
    except KeyError:  # it has found the files, and no address
        pass
assert kr8s.api() is usual
"""


def test_client_libraries_reach_only_the_test_cluster_even_inside_a_pod(cluster, template):
    needs_user_namespaces()
    with template.fork() as own:
        command = [sys.executable, "-Wignore", "-c", IN_A_POD_OF_THE_USUAL_CLUSTER, own.kubeconfig]
        test = cluster.run(command, service_account="kept/default")
        assert output_of(test).splitlines() == [own.server, own.server]


def as_a_user(system):
    with tempfile.TemporaryDirectory() as work:
        os.chmod(work, 0o777)  # noqa: PTH101, S103
        ran = subprocess.run(
            [sys.executable, "-c", ENTER, work, system, FILES], capture_output=True, text=True
        )
    assert ran.returncode == 0, ran.stderr
    return ran.stdout.splitlines()


def test_service_account_files_need_no_root_and_keep_uid_and_var_run():
    needs_user_namespaces()
    uid, *lines = as_a_user("allowed")
    assert uid != "0"
    assert lines == [uid, "1234", "system", "/var/run/lock/"]


def test_without_user_namespaces_the_operator_runs_with_a_warning():
    uid, said, *lines = as_a_user("refused")
    assert said.startswith(f"wherry: {FILES} is not provided, only $KUBECONFIG")
    assert lines[:2] == [uid, ""]


def grant(cluster, *rules):
    role = [{"apiGroups": ["*"], "resources": [what], "verbs": verbs} for what, verbs in rules]
    cluster.apply(
        named("Role", "op", RBAC, rules=role),
        named(
            "RoleBinding",
            "op",
            RBAC,
            roleRef={"apiGroup": RBAC.partition("/")[0], "kind": "Role", "name": "op"},
            subjects=[{"kind": "ServiceAccount", "name": "default", "namespace": "default"}],
        ),
    )


def test_owner_references_need_rights_when_the_plugin_is_on():
    plugins = {"enable_admission_plugins": [PLUGIN], "disable_admission_plugins": "Priority"}
    with (
        Cluster(nodes=1, **plugins) as cluster,
        Client(cluster.kubeconfig_for(service_account="default/default")) as operator,
    ):
        uid = cluster.apply(deployment("web"))[0]["metadata"]["uid"]
        assert "priority" not in cluster.wait("pods", "condition=Ready")[0]["spec"]
        owner = {"apiVersion": "apps/v1", "kind": "Deployment", "name": "web", "uid": uid}

        def own(name, **more):
            secret = named("Secret", name)
            secret["metadata"]["ownerReferences"] = [owner | more]
            operator.apply(secret)

        writes = ("secrets", ["create", "patch"])
        grant(cluster, writes)
        own("a")
        operator.patch("secret/a", {"metadata": {"labels": {"owners": "unchanged"}}})
        with pytest.raises(
            ForbiddenError, match=r"can't set finalizers on.*deployments/finalizers"
        ):
            own("b", blockOwnerDeletion=True)
        with pytest.raises(ForbiddenError, match="cannot find RESTMapping"):
            own("b", blockOwnerDeletion=True, kind="Unknown")
        grant(cluster, writes, ("deployments/finalizers", ["update"]))
        own("b", blockOwnerDeletion=True)
        with pytest.raises(ForbiddenError, match="a resource you can't delete"):
            own("a", blockOwnerDeletion=True)
        grant(cluster, ("secrets", ["patch", "delete"]))
        own("b", blockOwnerDeletion=True, controller=True)  # it blocked before
        assert len(cluster.forbidden()) == 3

        with pytest.raises(ConfigError, match="plugin 'Owner' is unknown"):
            Cluster(enable_admission_plugins=["Owner"])
        built_in_controllers_keep_working(cluster)


def built_in_controllers_keep_working(cluster):
    spec = deployment("x")["spec"]
    job = {"template": {"spec": {**spec["template"]["spec"], "restartPolicy": "Never"}}}
    claim = {
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}}
    }
    stateful = deployment("db")["spec"] | {
        "volumeClaimTemplates": [{"metadata": {"name": "data"}, **claim}],
        "persistentVolumeClaimRetentionPolicy": {"whenDeleted": "Delete"},
    }
    stateful["template"]["spec"]["volumes"] = [
        {"name": "scratch", "ephemeral": {"volumeClaimTemplate": claim}}
    ]
    del spec["replicas"]
    cluster.apply(
        named("StatefulSet", "db", "apps/v1", spec=stateful),
        named("DaemonSet", "x", "apps/v1", spec=spec),
        named(
            "CronJob", "c", "batch/v1", spec={"schedule": "* * * * *", "jobTemplate": {"spec": job}}
        ),
        named("Service", "web", spec={"selector": {"app": "web"}, "ports": [{"port": 80}]}),
    )
    cluster.advance(70, settle=0)
    cluster.wait("pod/db-0", "condition=Ready")
    cluster.wait("pods", "condition=Ready", labels="app=x")
    cluster.wait("jobs", "condition=Complete")
    cluster.wait("endpointslices", labels="kubernetes.io/service-name=web")
    cluster.delete("sts/db")
    cluster.wait("pvc", "delete")
    assert "cannot set" not in cluster.report().partition("--- warnings")[2]


PASSES = """
import pytest
from wherry.api.errors import ForbiddenError
from wherry.testing import Client

def test_passes(wherry_cluster):
    account = wherry_cluster.run(["true"], service_account="default/default").kubeconfig
    for kubeconfig in (account, account, wherry_cluster.kubeconfig_for("alice")):
        with Client(kubeconfig) as client, pytest.raises(ForbiddenError):
            client.get("secrets")

def test_clean(wherry_cluster):
    assert wherry_cluster.forbidden() == []
"""


def test_a_passing_test_reports_the_operators_403s(tmp_path):
    (tmp_path / "test_a.py").write_text(PASSES)
    ran = subprocess.run(
        [sys.executable, "-m", "pytest", "-q", "-p", "wherry", "-W", "error"],
        cwd=tmp_path,
        env={"PATH": "/usr/bin:/bin", "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"},
        capture_output=True,
        text=True,
        timeout=600,
    )
    title, line, end = ran.stdout.splitlines()[-3:]
    assert "wherry: forbidden (403) in tests that passed" in title, ran.stdout
    assert line.startswith('test_a.py::test_passes: secrets is forbidden: User "system:servicea')
    assert line.endswith("(2 times)")
    assert end.startswith("2 passed")
