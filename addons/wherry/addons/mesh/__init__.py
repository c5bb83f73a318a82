"""The service mesh's control plane, Pilot, which configures Envoy sidecars (docs/mesh.md).

Begin with `pilot.py`, the xDS server on each master, and go on to `translate.py`, which keeps
Envoy's resources in step with the cluster's objects. ADR 129 has the design.

    informers -> object_index.py -> translate.py -> xds_feed.py -> the nodes' relays (`wherry.xds`)
                                 |  outbound.py: a Service, a pod's address; routes/
                                 |  inbound.py: a pod; security_policy.py, path_matchers.py
                                 -> status.py

`views.py` has the fields of Istio's kinds that are served; `crds.py` refuses all others,
and the values that break `validation_rules.py`.

`identity/` gives a pod its sidecar and its certificate. `master.py` is the add-on's process, which
runs Pilot and the controllers. `why.py` and `explain.py` tell `wherry why` which route and policy
decide a request. `service_graph.py` computes the traffic between services from the sidecars'
metrics.
"""
