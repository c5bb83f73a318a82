"""`wherry undo`: writes objects of the history back through the API (docs/undo.md).

    read.py     history and present -> Situation      target_change.py, secret_values.py
    plan.py     Situation -> Plan                     manifest.py, consent.py, claims.py
    report.py   Plan -> text
    write.py    Plan -> requests                      volumes.py

Nothing is remembered between two runs. Each compares the past with the present anew, so a run that
was interrupted is simply repeated. See docs/adr/0170-undo.md.
"""
