"""The aggregation layer: APIs that other servers serve, registered by APIService objects.

Begin with `aggregator.py`, which follows the APIServices, checks their servers, and forwards
requests to them. It uses these modules:

    availability               the condition Available
    discovery                  adds the APIs to the discovery and OpenAPI documents
    front_proxy                how an aggregated server learns who the user is
    authentication_config_map  the ConfigMap that tells aggregated servers which front proxies to
                               trust

Wherry's controllers speak gRPC, so two modules forward their requests. `grpc_forwarder.py` gives
the garbage collector the metadata of aggregated objects. `metrics_adapters.py` gives the autoscaler
custom and external metrics.
"""
