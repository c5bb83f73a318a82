"""The aggregation layer: APIs that other servers serve, registered by APIService objects.

aggregator                 follows the APIServices, checks their servers, and forwards requests
availability               the condition Available
discovery                  adds the APIs to the discovery and OpenAPI documents
front_proxy                how an aggregated server learns who the user is
authentication_config_map  the ConfigMap that tells aggregated servers which front proxies to trust
grpc_forwarder             the metadata of aggregated objects for the garbage collector, which speaks gRPC
metrics_adapters           custom and external metrics for the autoscaler, which speaks gRPC
"""
