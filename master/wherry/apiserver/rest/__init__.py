"""The Kubernetes REST API: paths, queries and media types. A request enters at `handler`.

handler                                     authenticates, authorizes, dispatches and counts
request_info, query, accept, render, table  the meaning of a request, and the form of its answer
objects, websocket                          the verbs on resources
non_resource_handler, health                discovery, OpenAPI, version, health
audit, cors                                 audit records and cross-origin requests
"""
