"""Answers exec and port-forward for hollow pods, with a test's own programs and servers (ADR 153).

client -> API server -> handler.py   finds the stand-in, when the agent has refused the request
                        spdy.py, websocket.py   turn the connection into streams (session.py)
                        command.py, port_forward.py    join the streams to a process, or to a socket
"""
