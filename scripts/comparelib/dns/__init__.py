"""`scripts/compare dns`: CoreDNS as the oracle of `wherry dns`.

Begin with `command.py`, which runs the rounds. `name_servers.py` starts both servers, `generate.py`
makes random Services and queries, and `judge.py` lists the differences between two replies.
"""
