"""Generated from csi.proto: the Container Storage Interface."""
