"""Why a pod fits no node, and the smallest change that would help."""
