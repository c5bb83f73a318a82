"""The version of Kubernetes whose API is served.

`/version`, the nodes and `scripts/schema` all take it from here.
"""

from typing import Final

MAJOR: Final = "1"
MINOR: Final = "36"
RELEASE: Final = f"v{MAJOR}.{MINOR}.0"
KUBERNETES: Final = f"{RELEASE}+wherry"
BUILD_LABELS: Final = {"major": MAJOR, "minor": MINOR, "git_version": KUBERNETES}
"""The labels of the metric `kubernetes_build_info`."""
