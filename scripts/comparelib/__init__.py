"""`scripts/compare`: a real kube-apiserver as the oracle of Wherry's API server.

inputs/      seed -> cases; a case is a few requests (`case.py`)
servers      starts both servers on loopback, without controllers
conversion_webhook   converts the generated custom kinds for both
session      sends a case to both
judge        two answers -> differences, one line each
known        the lines that docs/differences.md explains
shrink       a case with a difference -> a small case with the same difference
cel/         `scripts/compare cel`
"""
