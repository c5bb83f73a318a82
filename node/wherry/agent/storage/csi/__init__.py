"""The node part of CSI: drivers register, and stage and publish volumes for pods."""
