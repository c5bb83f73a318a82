"""The add-on `alerts`: sends a message when a problem lasts, and when it ends (docs/alerts.md).

objects.py   what `wherry why -A` finds  --+
+-> decide.py -> message.py -> destinations.py
masters.py   what `wherry status` finds  --+
"""
