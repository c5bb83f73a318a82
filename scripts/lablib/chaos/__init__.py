"""Failure injection: breaks one part of a running lab under load, and reports what was lost.

Begin with `contract.py`, which has the clauses of the failure contract, and says which experiment
checks which. `experiment.py` runs a scenario under load, `verdict.py` judges the measurements, and
`sabotage.py` breaks each clause on purpose.

The load comes from `writers.py`, which writes through the API, and from `clients.py`, which sends
requests from pods. A module whose name ends in `_program` runs inside a pod. Most other modules
have the scenarios of one kind of failure; read `partition.py` first. `cli.py` is the command line.
"""
