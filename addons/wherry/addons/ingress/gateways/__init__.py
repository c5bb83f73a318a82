"""Gateways: their listeners, and the addresses that they and IngressClasses are served at.

A Gateway or IngressClass is served either at the shared address or at an address of its own. Begin
with `translation.py`, which translates Gateways into ports and certificates.

    listener         the protocol, kinds of routes and certificates of one listener
    placement        decides whether a Gateway or class gets the shared address or its own
    shared_address   decides which one of them gets the shared address unasked
    ingress_classes  which IngressClasses are this controller's, and the address of each
    sharing          the annotation that chooses an address
    own_address      an own address, which is a Service that leads to private ports of HAProxy
    services         the writes that maintain those Services
    features         what a GatewayClass lists in `status.supportedFeatures`
"""
