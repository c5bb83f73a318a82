"""The add-on `alerts`: sends a message when a problem lasts, and when it ends (docs/alerts.md).

`scanner.py` has the causes that `wherry why -A` finds, and `master_checks.py` those of
`wherry status`. They pass `decide.py`, `message.py` and `destinations.py`.

The package lies outside `wherry.addons`, because it imports `wherry.explain`, which imports
add-ons.
"""
