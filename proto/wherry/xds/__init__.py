"""How Envoy's configuration gets from Pilot to the sidecars of the service mesh (ADR 129).

    Pilot, on each master --one stream a node--> relay, in the agent --a socket a pod--> Envoy
                                                    |
                                                checkpoint

Both streams are incremental xDS. Nothing here is imported while no pod has a sidecar.
"""
