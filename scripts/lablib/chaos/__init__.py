"""Failure injection: breaks one part of a running lab under load, and reports what was lost.

`contract.py` has the clauses of the failure contract, and says which experiment checks which.
`experiment.py` runs a scenario under load, `verdict.py` judges the measurements, and `sabotage.py`
breaks each clause on purpose.
"""
