"""Gateways: their listeners, and the addresses that they and IngressClasses are served at."""
