"""The controller for Ingress and Gateway API (ADR 97, ADR 114).

master   objects --ingress.py, gateway.py, routes/--> table --haproxy/--> archive --> Secrets
node     Secrets --volume--> haproxy/run.sh --> HAProxy
"""
