"""The audit log: a record of the requests to the API server.

Begin with `log.py`, which has the flags `--audit-*` and makes the log from them. `policy.py`
decides at which level a request is logged, and `event.py` describes the request as an audit Event.
`rotated_file.py` appends to the log file and rotates it.
"""
