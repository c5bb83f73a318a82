"""Computes a pod's `.status`, and reports it to the API server.

Begin with `render.py`, which computes the status from the pod's spec, its containers and their
probe results. `conditions.py` computes the status's conditions. `reporter.py` reports the status of
one pod and keeps the last one reported. `writer.py` sends the statuses to the API server, and keeps
them while no master answers.
"""
