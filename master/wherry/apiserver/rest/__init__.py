"""The Kubernetes REST API: paths, queries and media types.

Begin with `handler.py`, where every request enters. It authenticates, authorizes, dispatches and
counts the request.

    request_info, query, accept   parse the path, the query and the Accept header
    objects                       performs the verbs on resources
    render, table, protobuf       encode the response in the form that the client asked for
    websocket                     sends a watch or a log over a WebSocket
    non_resource_handler, health  discovery, OpenAPI, version and health
    history_raft_routes           Wherry's own routes `/history` and `/raft`
    audit, cors                   audit records and cross-origin requests
"""
