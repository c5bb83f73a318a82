"""The service mesh's control plane, Pilot, which configures Envoy sidecars (docs/mesh.md).

ADR 129 has the design.

    informers -> objects.py -> translate.py -> feed.py -> the nodes' relays (`wherry.xds`)
                                 |  outbound.py: a Service, a pod's address; routes/
                                 |  inbound.py: a pod; policy.py
                                 -> status.py

`views.py` has the fields of Istio's kinds that are served; `definitions.py` refuses all others,
and the values that break `rules.py`.
"""
