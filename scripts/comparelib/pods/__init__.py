"""Runs generated pods on Wherry's agent and on a real kubelet, and compares what users see."""
