"""The service mesh's control plane, Pilot, which configures Envoy sidecars (docs/mesh.md).

ADR 129 has the design.

    informers -> object_index.py -> translate.py -> xds_feed.py -> the nodes' relays (`wherry.xds`)
                                 |  outbound.py: a Service, a pod's address; routes/
                                 |  inbound.py: a pod; security_policy.py
                                 -> status.py

`views.py` has the fields of Istio's kinds that are served; `crds.py` refuses all others,
and the values that break `validation_rules.py`.
"""
