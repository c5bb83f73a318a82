"""Turns the routing table into running HAProxy: its files, their archive, and the pods' script."""
