"""The add-on `acme`: gets TLS certificates with the ACME client lego (ADR 150, docs/https.md).

Users configure it as they would cert-manager, by its Ingress annotation and its ClusterIssuer.

master.py                the process on each master: problems for `wherry status`, and the election
controller.py            watches, writes records and challenges, and starts orders
desired_certificates.py  which certificates Ingresses and Gateways ask for, and whose the hosts are
issuer.py                a ClusterIssuer and its Secrets -> lego's arguments and variables
order_decision.py        whether to order now, and what the record says
cert_manager.py  when the add-on stands back
keys.py        account keys and certificates
lego.py        runs lego in an empty root directory
"""
