"""What the tests of `wherry local` deploy: a Deployment with a Service, a claim and an Ingress."""

from typing import Final

SHOP: Final = """\
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: pages}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      nodeSelector: {kubernetes.io/hostname: SERVER}
      containers:
        - name: web
          image: busybox:1
          command: [httpd, -f, -p, "8000", -h, /www]
          resources: {limits: {memory: 64Mi}}
          volumeMounts: [{name: pages, mountPath: /www}]
      volumes: [{name: pages, persistentVolumeClaim: {claimName: pages}}]
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {type: NodePort, selector: {app: web}, ports: [{port: 80, targetPort: 8000, nodePort: 30080}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec:
  rules:
    - host: shop.example
      http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}
---
apiVersion: v1
kind: Pod
metadata: {name: client}
spec:
  nodeSelector: {kubernetes.io/hostname: CLIENT}
  containers: [{name: client, image: "busybox:1", command: [sleep, "1d"]}]
"""  # noqa: E501
WRITE: Final = (
    "kubectl",
    "exec",
    "deployment/web",
    "--",
    "sh",
    "-c",
    "echo kept | tee /www/index.html",
)
FETCH: Final = ("kubectl", "exec", "client", "--", "timeout", "20", "wget", "-qO-", "http://web")


def shop(server: str, client: str) -> str:
    """Return the manifests, with the web server and its client on these nodes."""
    return SHOP.replace("SERVER", server).replace("CLIENT", client)
