"""The code that starts the browser; `integration/test_dashboard.py` has the guard's refusals."""

import asyncio

from wherry.dashboard.guard import KEY_PATH, Guard

HOST = "127.0.0.1:6480"


def ask(guard, query):
    sent = []

    async def send(message):
        sent.append(message)

    scope = {"type": "http", "path": KEY_PATH, "query_string": query.encode()}
    asyncio.run(guard(scope | {"headers": [(b"host", HOST.encode())]}, None, send))
    return sent[-1]["body"].decode()


def test_the_code_buys_the_key_once():
    guard = Guard(None, HOST)
    code = guard.code
    asked = ["code=wrong", f"key={code}", f"code={code}", f"code={code}", "code=", ""]
    assert [ask(guard, query) for query in asked] == ["", "", guard.key, "", "", ""]
    assert ask(guard, f"key={guard.key}") == guard.key
