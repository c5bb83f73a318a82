"""`wherry install` and `wherry uninstall`.

machine_inspection.py -> MachineFacts -> checks.py, install_plan.py, removal.py (pure) -> steps ->
step_runner.py

`record.py` holds what an installation has made, and a removal takes away only that.
"""
