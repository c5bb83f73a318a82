"""The controller for Ingress and Gateway API, which runs beside HAProxy in a pod (ADR 97).

objects --ingress.py, gateway.py, http_route.py--> table --render.py--> files --haproxy.py--> HAProxy
"""
