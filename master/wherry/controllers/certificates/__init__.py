"""CertificateSigningRequests: approval, signing and cleaning.

Begin with `approval_policy.py`, which decides which certificates may be issued. A request then
passes three controllers:

    approving  approves or denies the requests for nodes
    signing    signs approved requests with the cluster's CA
    cleaner    deletes old requests

`lazy_csr_controllers.py` loads these three only when the first request appears, which saves memory.
`pod_certificate_cleaner.py` deletes old PodCertificateRequests.
"""
