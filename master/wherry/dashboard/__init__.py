"""`wherry dashboard`: pages about a cluster, served on the user's machine with the user's rights.

`server.py` serves one empty page behind `guard.py`. Once its WebSocket has shown the key,
`page_layout.py` draws the navigation and runs the view that the URL names (`urls.py`), and cancels
it when the URL changes. A view is a coroutine that gets a `ViewSession` and draws with
`widgets.py`; `extension.py` says how a page, a tab or a button is added.
"""
