"""API Priority and Fairness: decides which requests run, which wait and which get status 429.

Begin with `control.py`, which makes a request wait for a seat. It asks `schemas.py` for the
request's FlowSchema and priority level, and `seats.py` whether the request may run.
`event_loop_pacing.py` keeps the turns of the event loop short, so that Leases and heartbeats
overtake other requests.
"""
