"""Enforces NetworkPolicies for the pods of one node, in an nftables table of its own.

policies, pods, namespaces --source--> PolicySnapshot --isolation--> what is allowed --render--> nft
"""
