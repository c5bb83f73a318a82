"""Hosts as network namespaces, and what follows packets through them."""
