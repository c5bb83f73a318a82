"""The DaemonSet controller, which runs one pod on every node that fits.

Begin with `controller.py`, which creates and deletes the pods and performs rolling updates. It asks
`pod.py` on which nodes a pod belongs, and has that module build the pod.
"""
