"""Forwards logs, exec, attach and port-forward from a client to the agent of the pod's node.

`pod_stream_requests` decides (which container, which path on the agent, which options are allowed),
`agent_dialer` speaks HTTP/1.1 to an agent, `streams` joins the two. The bytes of an upgraded
connection, SPDY or WebSocket, are copied unchanged: only containerd's stream server understands
them.
"""
