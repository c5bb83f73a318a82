"""KubeSchedulerConfiguration: profiles and the arguments of plugins."""
