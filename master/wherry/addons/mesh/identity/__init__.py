"""How a pod enters the mesh: the injection of its sidecar, and its certificate (ADR 130).

root_ca      the root certificate, its replacement, and the certificates that it signs
signer       the controllers of the root and of PodCertificateRequests
injection    switches the policy of `manifests/injection.yaml` on, and reports pods without a sidecar
controllers  runs them on the leading master
"""
