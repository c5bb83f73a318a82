"""The HorizontalPodAutoscaler controller and its calculations."""
