"""Situations that need real containers; they are played on a lab, with its stand-in images."""

from typing import Any

from support.controllers.why_questions import MOUNTS, claim, ingress, made, service, workload
from support.why.objects import applying, binding, labelled, reader_of, with_spec
from support.why.play import Json, Situation

SERVE = "mkdir -p /tmp/www; echo ok > /tmp/www/index.html; exec httpd -f -p 8080 -h /tmp/www"
IDLE = "exec sleep 9999"
NGINX = "nginx.ingress.kubernetes.io/"
_IS_UP = {"exec": {"command": ["sh", "-c", "cat /tmp/up"]}, "periodSeconds": 2}
_DATA = [{"name": "data", "mountPath": "/data"}]
_USER = {"securityContext": {"runAsUser": 1000}}
_SCRIPT = made("ConfigMap", "files", data={"run.sh": f"#!/bin/sh\n{IDLE}\n"})
_FILES = {"volumes": [{"name": "files", "configMap": {"name": "files"}}]}
_LOCK = """
import fcntl, sys, time
held = open("/data/LOCK", "w")
try: fcntl.flock(held, fcntl.LOCK_EX | fcntl.LOCK_NB)
except OSError: sys.exit("another process holds the lock /data/LOCK")
open("/tmp/up", "w"); time.sleep(9999)
"""
_ANSWER = """
import http.server
class Handler(http.server.BaseHTTPRequestHandler):
    def log_message(self, *_): pass
    def do_GET(self):
        {}
        self.send_header("Content-Length", "0"); self.end_headers()
http.server.HTTPServer(("", 8080), Handler).serve_forever()
"""
_TLS = """
import http.server, ssl
context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER); context.load_cert_chain("/files/tls.pem")
server = http.server.HTTPServer(("", 8080), http.server.SimpleHTTPRequestHandler)
server.socket = context.wrap_socket(server.socket, server_side=True); server.serve_forever()
"""
_LIST_PODS = """
import os, ssl, sys, time, urllib.error, urllib.request
home = "/var/run/secrets/kubernetes.io/serviceaccount"
url = f"https://kubernetes.default.svc/api/v1/namespaces/{open(home + '/namespace').read()}/pods"
asking = urllib.request.Request(url, headers={"Authorization": "Bearer " + open(home + "/token").read()})
try: urllib.request.urlopen(asking, context=ssl.create_default_context(cafile=home + "/ca.crt"))
except urllib.error.HTTPError as error: sys.exit(error.read().decode())
time.sleep(9999)
"""  # noqa: E501


def app(
    script: str | list[str], spec: Json | None = None, *, name: str = "app", **container: Any
) -> Json:
    """Return a Deployment that runs a shell script in busybox, or a command."""
    command = ["sh", "-c", script] if isinstance(script, str) else script
    own = {"name": "main", "image": "busybox", "command": command, **container}
    return workload(name, containers=[own], terminationGracePeriodSeconds=1, **(spec or {}))


def python(program: str, spec: Json | None = None, **container: Any) -> Json:
    return app(["python3", "-u", "-c", program], spec, image="python:3.11", **container)


def route(name: str, path: str = "/", kind: str = "Prefix", **notes: str) -> Json:
    """Return an Ingress for the host NAME.example and the Service app; `notes` are
    ingress-nginx's.
    """
    backend = {"service": {"name": "app", "port": {"number": 80}}}
    rule = {
        "host": f"{name}.example",
        "http": {"paths": [{"path": path, "pathType": kind, "backend": backend}]},
    }
    annotations = {NGINX + key.replace("_", "-"): value for key, value in notes.items()}
    return ingress("app", rules=[rule]) | {"metadata": {"name": "app", "annotations": annotations}}


def probe(handler: str, **fields: Any) -> Json:
    return {handler: fields, "periodSeconds": 2}


def _locking(version: str) -> Json:
    env = [{"name": "VERSION", "value": version}]
    return python(_LOCK, {"volumes": MOUNTS}, volumeMounts=_DATA, env=env, readinessProbe=_IS_UP)


def host_path(name: str, storage_class: str) -> Json:
    source = {"hostPath": {"path": f"/var/log/{name}", "type": "DirectoryOrCreate"}}
    size = {"capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOnce"]}
    return made("PersistentVolume", name, {"storageClassName": storage_class, **size, **source})


_RESTARTED = ("fine", "hint")
"""The same pod runs on, and its earlier restarts are a hint."""
_WEB = service("app", 80, 8080)
_JOIN = (
    "httpd -p 8080 -h /etc; until wget -nv -O /tmp/peer http://db-1.db:8080/passwd; do sleep 1; "
    f"done; touch /tmp/up; {IDLE}"
)
_PEERS = with_spec(
    app(_JOIN, name="db", readinessProbe=_IS_UP),
    replicas=2,
    serviceName="db",
    podManagementPolicy="Parallel",
) | {"kind": "StatefulSet"}


def broken(certificate: str, is_agent: bool) -> tuple[Situation, ...]:
    """Return the broken situations; `certificate` is a PEM with any certificate and its key."""
    tls = made("ConfigMap", "files", data={"tls.pem": certificate})
    https = with_spec(_WEB, ports=[{"name": "https", "port": 80, "targetPort": 8080}])
    files = [{"name": "files", "mountPath": "/files"}]
    exits = "ContainerExited"
    return (
        Situation(
            "variable",
            "deploy/app",
            exits,
            "has no variable QUEUE_URL",
            [app("echo QUEUE_URL is not set; exit 1")],
            mended=False,
        ),
        Situation(
            "own-error",
            "deploy/app",
            exits,
            'reports "fatal: 42 days too few"',
            [app("echo fatal: $((6*7)) days too few; exit 1")],
            mended=False,
            also=("kubectl logs",),
        ),
        Situation(
            "split-script",
            "deploy/app",
            exits,
            "sh -c runs only the next item",
            [app(["sh", "-c", "echo", "hello"])],
            mended=False,
        ),
        Situation("no-shell", "deploy/app", "CannotStart", "sleep 9999", [app(["sleep 9999"])]),
        Situation(
            "script-mode",
            "deploy/app",
            "CannotStart",
            "permission denied",
            [_SCRIPT, app(["/files/run.sh"], _FILES, volumeMounts=files)],
        ),
        Situation(
            "file-mode",
            "deploy/app",
            exits,
            "have mode 0400",
            [
                _SCRIPT,
                app(
                    f"cat /files/run.sh && {IDLE}",
                    {
                        "volumes": [
                            {"name": "files", "configMap": {"name": "files", "defaultMode": 0o400}}
                        ],
                        **_USER,
                    },
                    volumeMounts=files,
                ),
            ],
        ),
        Situation(
            "sub-path",
            "deploy/app",
            exits,
            "subPath start.sh is not among",
            [
                _SCRIPT,
                app(
                    f"cat /start.sh && {IDLE}",
                    _FILES,
                    volumeMounts=[
                        {"name": "files", "mountPath": "/start.sh", "subPath": "start.sh"}
                    ],
                ),
            ],
        ),
        Situation(
            "file-as-folder",
            "deploy/app",
            "SuspiciousSetting",
            "/etc/run.sh is a directory",
            [
                _SCRIPT,
                app(IDLE, _FILES, volumeMounts=[{"name": "files", "mountPath": "/etc/run.sh"}]),
            ],
        ),
        Situation(
            "hidden-pages",
            "ingress/app",
            "RequestsFail",
            "hides the image's files",
            [
                workload(
                    "app",
                    containers=[
                        {
                            "name": "main",
                            "image": "nginx",
                            "volumeMounts": [
                                {"name": "pages", "mountPath": "/usr/share/nginx/html"}
                            ],
                        }
                    ],
                    volumes=[{"name": "pages", "emptyDir": {}}],
                ),
                service("app"),
                route("hidden-pages"),
            ],
            mended=False,
            request="/",
            also=("gets 403",),
        ),
        Situation(
            "throttled",
            "deploy/app",
            "CPUThrottled",
            "CPU limit of 20m",
            [app("while true; do :; done", resources={"limits": {"cpu": "20m"}})],
            mended=False,
        ),
        Situation(
            "memory-unit",
            "deploy/app",
            "FailedCreatePodSandBox" if is_agent else "FailedMount",
            "a memory limit is too small",
            [app(IDLE, resources={"limits": {"memory": "128m"}})],
            also=("128Mi",),
        ),
        Situation(
            "read-only",
            "deploy/app",
            exits,
            "mounted read-only",
            [
                app(
                    f"touch /data/x && {IDLE}",
                    {"volumes": [{"name": "data", "emptyDir": {}}]},
                    volumeMounts=[_DATA[0] | {"readOnly": True}],
                )
            ],
            also=("Caution",),
        ),
        Situation(
            "read-only-root",
            "deploy/app",
            exits,
            "readOnlyRootFilesystem is true",
            [app(f"touch /tmp/x && {IDLE}", securityContext={"readOnlyRootFilesystem": True})],
        ),
        Situation(
            "owner",
            "deploy/app",
            exits,
            "belong to another user",
            [
                host_path("why-owner", "manual"),
                claim("manual"),
                app(
                    f"touch /data/x && {IDLE}",
                    {"volumes": MOUNTS, "securityContext": {"runAsUser": 1000, "fsGroup": 1000}},
                    volumeMounts=_DATA,
                ),
            ],
            also=("runAsUser: 0", "Caution"),
        ),
        Situation(
            "low-port",
            "deploy/app",
            exits,
            "ports below 1024",
            [
                app(
                    "exec httpd -f -p 80",
                    {
                        "securityContext": {
                            "runAsUser": 1000,
                            "sysctls": [
                                {"name": "net.ipv4.ip_unprivileged_port_start", "value": "1024"}
                            ],
                        }
                    },
                )
            ],
        ),
        Situation(
            "capabilities",
            "deploy/app",
            exits,
            "lacks the capability CHOWN",
            [
                workload(
                    "app",
                    containers=[
                        {
                            "name": "main",
                            "image": "nginx",
                            "ports": [{"containerPort": 80}],
                            "readinessProbe": probe("httpGet", port=80),
                            "securityContext": {"capabilities": {"drop": ["ALL"]}},
                        }
                    ],
                )
            ],
            also=("NET_BIND_SERVICE", "Caution"),
        ),
        Situation(
            "service-links",
            "deploy/app",
            exits,
            "sets the variable APP_PORT",
            [
                _WEB,
                app(
                    'case "$APP_PORT" in tcp*) echo "invalid APP_PORT: $APP_PORT"; exit 1;; esac; '
                    f"{SERVE}"
                ),
            ],
        ),
        Situation(
            "no-token",
            "deploy/app",
            exits,
            "no token",
            [
                app(
                    f"cat /var/run/secrets/kubernetes.io/serviceaccount/namespace && {IDLE}",
                    {"automountServiceAccountToken": False},
                )
            ],
        ),
        Situation(
            "no-role",
            "deploy/app",
            exits,
            "may not list pods",
            [python(_LIST_PODS)],
            ends=_RESTARTED,
            also=("Caution",),
        ),
        Situation(
            "other-account",
            "deploy/app",
            exits,
            "is for serviceaccount/lister",
            [
                made("ServiceAccount", "lister"),
                reader_of("pods"),
                binding("lister", "other-account"),
                python(_LIST_PODS),
            ],
            also=("Caution",),
        ),
        Situation(
            "unexpanded",
            "deploy/app",
            "SuspiciousSetting",
            "NAME is not replaced",
            [
                app(
                    IDLE,
                    env=[
                        {"name": "NAME", "value": "db"},
                        {"name": "GREETING", "value": "hello ${NAME}"},
                    ],
                )
            ],
        ),
        Situation(
            "defined-later",
            "deploy/app",
            exits,
            "DB is not replaced",
            [
                app(
                    f'[ "$URL" = db:5432 ] && {IDLE}; echo no such host; exit 1',
                    env=[{"name": "URL", "value": "$(DB):5432"}, {"name": "DB", "value": "db"}],
                )
            ],
        ),
        Situation(
            "no-group",
            "ingress/app",
            "SuspiciousSetting",
            "no group for $1",
            [app(SERVE), _WEB, route("no-group", rewrite_target="/$1")],
            request="/index.html",
        ),
        Situation(
            "looks-encrypted",
            "ingress/app",
            "SuspiciousSetting",
            "sends plain HTTP",
            [tls, python(_TLS, _FILES, volumeMounts=files), https, route("looks-encrypted")],
        ),
        Situation(
            "lock",
            "deploy/app",
            exits,
            "holds the lock",
            [claim("local-path"), _locking("1")],
            applying(_locking("2")),
            ends=_RESTARTED,
            also=("Recreate",),
            never=("rollout undo",),
        ),
        Situation(
            "lock-replicas",
            "deploy/app",
            exits,
            "holds the lock",
            [claim("local-path"), with_spec(_locking("1"), replicas=2)],
            ends=_RESTARTED,
        ),
        Situation(
            "exec-probe",
            "deploy/app",
            "ProbeFailed",
            "refused",
            [
                app(
                    IDLE,
                    readinessProbe=probe("exec", command=["nc", "127.0.0.1", "6379"])
                    | {"timeoutSeconds": 10},
                )
            ],
            mended=False,
            also=("exec.command",),
            never=("exec.port",),
        ),
        Situation(
            "probe-scheme",
            "deploy/app",
            "ProbeFailed",
            "fails its readiness probe",
            [app(SERVE, readinessProbe=probe("httpGet", port=8080, scheme="HTTPS"))],
        ),
        Situation(
            "slow-start",
            "deploy/app",
            "ProgressDeadlineExceeded",
            "that its startupProbe allows",
            [
                with_spec(
                    app(
                        IDLE, startupProbe=probe("tcpSocket", port=8080) | {"failureThreshold": 900}
                    ),
                    progressDeadlineSeconds=10,
                )
            ],
            ends=("waiting",),
            also=("progressDeadlineSeconds",),
            never=("tcpSocket.port",),
        ),
        Situation(
            "peers",
            "sts/db",
            "ProbeFailed",
            "has no address while pod/db-1 is not ready",
            [service("db", 8080, clusterIP="None"), _PEERS],
        ),
        Situation(
            "sub-path-404",
            "ingress/app",
            "RequestsFail",
            "gets 404 from the pods of service/app for /ui/",
            [app(SERVE), _WEB, route("sub-path-404", "/ui")],
            request="/ui/",
        ),
        Situation(
            "proxy-400",
            "ingress/app",
            "RequestsFail",
            "ERROR untrusted proxy",
            [
                python(_ANSWER.format('print("ERROR untrusted proxy"); self.send_response(400)')),
                _WEB,
                route("proxy-400"),
            ],
            mended=False,
            request="/",
            also=("gets 400",),
        ),
        Situation(
            "to-tls",
            "ingress/app",
            "RequestsFail",
            "gets 502 from the ingress controller",
            [tls, python(_TLS, _FILES, volumeMounts=files), https, route("to-tls")],
            request="/",
        ),
        Situation(
            "to-plain",
            "ingress/app",
            "RequestsFail",
            "gets 503 from the ingress controller",
            [app(SERVE), _WEB, route("to-plain", backend_protocol="HTTPS")],
            request="/",
            also=("Caution",),
        ),
        Situation(
            "exact",
            "ingress/app",
            "NoMatchingRule",
            "has no rule for /index.html",
            [app(SERVE), _WEB, route("exact", "/", "Exact")],
            request="/index.html",
        ),
        Situation(
            "one-target",
            "ingress/app",
            "SuspiciousSetting",
            "to one path",
            [app(SERVE), _WEB, route("one-target", "/ui", rewrite_target="/")],
            request="/ui/index.html",
        ),
        Situation(
            "slow",
            "ingress/app",
            "RequestsFail",
            "gets 504",
            [
                python(_ANSWER.format("import time; time.sleep(3); self.send_response(200)")),
                _WEB,
                route("slow", proxy_read_timeout="1"),
            ],
            mended=False,
            request="/",
            also=("proxy-read-timeout",),
        ),
    )


_WRITES = (
    "mkdir -p /app/data; [ -f /app/data/db ] || dd if=/dev/zero of=/app/data/db bs=1k count=200; "
    f"{IDLE}"
)
_METRICS = [{"name": "http", "containerPort": 8080}, {"name": "metrics", "containerPort": 9090}]

ONLY_ON_AN_AGENT = (
    Situation(
        "host-dns",
        "deploy/app",
        "ErrorInOutput",
        "cannot reach web",
        [
            app(SERVE, name="web"),
            service("web", 80, 8080),
            app(
                "while true; do wget -nv -T 2 -O /dev/null http://$HOST; sleep 3; done",
                {"hostNetwork": True},
                env=[{"name": "HOST", "value": "web"}],
            ),
        ],
        never=("Service address",),
    ),
    Situation(
        "group",
        "deploy/app",
        "ContainerExited",
        "no fsGroup",
        [
            claim("local-path"),
            app(
                f"echo >> /data/db && {IDLE}",
                {
                    "volumes": MOUNTS,
                    **_USER,
                    "initContainers": [
                        {
                            "name": "seed",
                            "image": "busybox",
                            "command": ["touch", "/data/db"],
                            "volumeMounts": _DATA,
                            "securityContext": {"runAsUser": 0},
                        }
                    ],
                },
                volumeMounts=_DATA,
            ),
        ],
        also=("Caution",),
    ),
    Situation(
        "target-port",
        "svc/app",
        "NotListening",
        "listens on [::]:8080/TCP",
        [app(SERVE), service("app")],
    ),
    Situation(
        "protocol",
        "svc/app",
        "NotListening",
        "not for UDP",
        [app(SERVE), with_spec(_WEB, ports=[{"port": 80, "targetPort": 8080, "protocol": "UDP"}])],
    ),
    Situation(
        "probe-port",
        "deploy/app",
        "ProbeFailed",
        "and not on 80/TCP",
        [app(SERVE, readinessProbe=probe("httpGet", port=80))],
    ),
    Situation(
        "deaf-worker",
        "svc/app",
        "NotListening",
        "which its selector also matches",
        [
            *(
                labelled(app(script, name=name), app="app", component=name)
                for name, script in (("web", SERVE), ("worker", IDLE))
            ),
            _WEB,
        ],
    ),
    Situation(
        "claim-path",
        "deploy/app",
        "ClaimNotUsed",
        "has written 200 KiB to /app/data",
        [
            claim("local-path"),
            app(
                _WRITES,
                {"volumes": MOUNTS},
                volumeMounts=[{"name": "data", "mountPath": "/app/backend/data"}],
            ),
        ],
        also=("Caution",),
    ),
    Situation(
        "metrics-off",
        "svc/app-metrics",
        "NotListening",
        "Hint: service/app-metrics",
        [app(SERVE, ports=_METRICS), _WEB, service("app-metrics", 9090, app="app")],
        mended=False,
        never=("set targetPort",),
    ),
)
"""A kubelet does not tell where a pod listens or writes. Its node in a lab also has no local
volumes, and no cluster DNS for pods on the host's network."""

HEALTHY = (
    Situation(
        "ok-served", "ingress/app", "", "", [app(SERVE), _WEB, route("ok-served")], request="/"
    ),
    Situation(
        "ok-claim",
        "deploy/app",
        "",
        "",
        [claim("local-path"), app(SERVE, {"volumes": MOUNTS}, volumeMounts=_DATA)],
    ),
)
