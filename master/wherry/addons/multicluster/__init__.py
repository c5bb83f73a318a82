"""Linked clusters by the Multi-Cluster Services API (ADR 131, docs/multicluster.md).

token.py           what `wherry cluster link` prints and reads
export_merging.py  one Service's exports in all clusters -> its ports, and who serves each
imports.py         a Service's ServiceImport, derived Service, EndpointSlices, and its export's conditions
links.py           for each ClusterLink: the gateway node, and what it forwards
master.py          runs both controllers

The gateway is a part of the node's proxy: `wherry.proxy.link`.
"""
