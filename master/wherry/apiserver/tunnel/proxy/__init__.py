"""The proxy subresource of pods, services and nodes: HTTP to servers in the cluster.

Begin with `handler.py`, which finds the objects, connects and copies the bytes. `target.py` decides
where a request goes. `rewrite.py` changes the paths and headers of the request and its response,
and `html.py` changes the links in an HTML page.

A pod is reached through the agent of its node, as with exec, because an API server may have no
route into the pod network.
"""
