"""The objects that the meter sends."""

from wherry.api import Object


def config_map(name: str) -> Object:
    """Return a ConfigMap of about 1 KB."""
    return {
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": {"name": name, "namespace": "default", "labels": {"app": "shop"}},
        "data": {"settings.ini": "timeout = 30\n" * 64},
    }


def pod(name: str) -> Object:
    """Return a Pod that no scheduler takes, so that its creation is the only write."""
    container = {
        "name": "web",
        "image": "example.com/shop:1.4",
        "args": ["--listen", ":8080"],
        "ports": [{"name": "http", "containerPort": 8080}],
        "env": [{"name": f"SETTING_{number}", "value": "on"} for number in range(5)],
        "resources": {"requests": {"cpu": "250m", "memory": "128Mi"}},
    }
    return {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {
            "name": name,
            "labels": {"app": "shop", "track": "stable", "version": "1.4"},
            "annotations": {"prometheus.io/scrape": "true", "prometheus.io/port": "8080"},
        },
        "spec": {"schedulerName": "absent", "containers": [container]},
    }


def deployment(release: str) -> Object:
    """Return a Deployment as a Helm chart renders one.

    `release` is a label of the Deployment alone. A change of it makes no controller write.
    """
    labels = {"app.kubernetes.io/name": "shop", "app.kubernetes.io/instance": "production"}
    probe = {"httpGet": {"path": "/healthz", "port": "http"}, "periodSeconds": 5}
    password = {"secretKeyRef": {"name": "database", "key": "password"}}
    container = {
        "name": "web",
        "image": "example.com/shop:1.4",
        "args": ["--listen", ":8080", "--config", "/etc/shop/settings.ini"],
        "ports": [
            {"name": "http", "containerPort": 8080},
            {"name": "metrics", "containerPort": 9090},
        ],
        "env": [
            {"name": "LOG_LEVEL", "value": "info"},
            {"name": "POD_NAME", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}},
            {"name": "DATABASE_PASSWORD", "valueFrom": password},
        ],
        "resources": {"requests": {"cpu": "250m", "memory": "128Mi"}, "limits": {"memory": "1Gi"}},
        "livenessProbe": probe,
        "readinessProbe": probe,
        "securityContext": {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}},
        "volumeMounts": [
            {"name": "settings", "mountPath": "/etc/shop", "readOnly": True},
            {"name": "cache", "mountPath": "/var/cache/shop"},
        ],
    }
    pod_spec = {
        "securityContext": {"runAsNonRoot": True, "fsGroup": 1000},
        "containers": [container],
        "volumes": [
            {"name": "settings", "configMap": {"name": "shop"}},
            {"name": "cache", "emptyDir": {}},
        ],
    }
    return {
        "apiVersion": "apps/v1",
        "kind": "Deployment",
        "metadata": {"name": "shop", "labels": labels | {"example.com/release": release}},
        "spec": {
            "replicas": 2,
            "selector": {"matchLabels": labels},
            "template": {"metadata": {"labels": labels}, "spec": pod_spec},
        },
    }
