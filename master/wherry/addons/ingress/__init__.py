"""The controller for Ingress and Gateway API (ADR 97, ADR 114).

Master   objects --ingress.py, gateways/, routes/--> table --haproxy/--> archive --> Secrets
Node     Secrets --volume--> haproxy/run.sh --> HAProxy
Master   HAProxy's report --pods/monitor.py--> Events, and a ConfigMap for `wherry status` and `wherry why`
"""
