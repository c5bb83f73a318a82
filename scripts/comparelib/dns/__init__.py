"""`scripts/compare dns`: CoreDNS as the oracle of `wherry dns`."""
