"""The controller for Ingress and Gateway API (ADR 97, ADR 114).

master   objects --ingress.py, gateways/, routes/--> table --haproxy/--> archive --> Secrets
node     Secrets --volume--> haproxy/run.sh --> HAProxy
master   HAProxy's report --pods/monitor.py--> Events, and a ConfigMap for `wherry status` and `why`
"""
