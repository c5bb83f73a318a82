"""`wherry install` and `wherry uninstall`.

observe.py -> Facts -> checks.py, plan.py, removal.py (pure) -> steps -> perform.py

`record.py` holds what an installation has made, and a removal takes away only that.
"""
