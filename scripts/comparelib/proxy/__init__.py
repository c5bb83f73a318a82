"""`scripts/compare proxy`: kube-proxy as the oracle of `wherry proxy`, in both modes."""
