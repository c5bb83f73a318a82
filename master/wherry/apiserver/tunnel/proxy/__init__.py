"""The proxy subresource of pods, services and nodes: HTTP to servers in the cluster.

`target` decides where a request goes, `rewrite` changes the heads of the request and its
answer; `handler` finds the objects, connects and copies the bytes. A pod is reached by the agent
of its node, as exec is: an API server may have no route into the network of pods.
"""
