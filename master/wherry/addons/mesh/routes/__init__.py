"""Envoy's routes for one port of a Service, from a VirtualService or from HTTPRoutes."""
