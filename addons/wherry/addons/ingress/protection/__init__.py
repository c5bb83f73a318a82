"""What keeps a protection from being dropped, or from being evaded (ADR 228, ADR 229).

Begin with `keys.py`, which says what asks for a protection.

    snippets         which snippets of nginx only tune
    restriction      what a rule demands of a client, so that two rules can be compared
    unserved         closes the protected paths of objects whose class or Gateway is missing
    guests           keeps other namespaces off a protected host
    path_spellings   extends a protected path to all that backends take for it
"""
