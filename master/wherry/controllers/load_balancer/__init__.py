"""Gives Services of type LoadBalancer their addresses (docs/load-balancer.md)."""
