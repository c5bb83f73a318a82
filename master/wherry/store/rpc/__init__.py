"""The store's own protocol: between clients and members, and among members."""
