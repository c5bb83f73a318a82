"""CertificateSigningRequests: approval, signing and cleaning."""
