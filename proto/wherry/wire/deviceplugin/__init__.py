"""The device plugin API of the kubelet."""
