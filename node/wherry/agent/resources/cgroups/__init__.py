"""The cgroups of pods and of their QoS classes."""
