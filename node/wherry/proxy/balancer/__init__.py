"""Announces the addresses of the load balancer's pool by ARP, each from one node."""
