"""The guard's code and key; `integration/dashboard/test_dashboard.py` has its other refusals."""

import asyncio

import pytest

from wherry.dashboard.guard import KEY_PATH, SOCKET_PATH, AccessMiddleware

HOST = "127.0.0.1:6480"


def ask(guard, query):
    sent = []

    async def send(message):
        sent.append(message)

    scope = {"type": "http", "path": KEY_PATH, "query_string": query.encode()}
    asyncio.run(guard(scope | {"headers": [(b"host", HOST.encode())]}, None, send))
    return sent[-1]["body"].decode()


def test_login_code_is_exchanged_for_the_key_only_once():
    guard = AccessMiddleware(None, HOST)
    code = guard.code
    asked = ["code=wrong", f"key={code}", f"code={code}", f"code={code}", "code=", ""]
    assert [ask(guard, query) for query in asked] == ["", "", guard.key, "", "", ""]
    assert ask(guard, f"key={guard.key}") == guard.key


@pytest.mark.parametrize(("kind", "path"), [("websocket", "/any"), ("http", SOCKET_PATH)])
def test_data_connection_requires_the_session_key(kind, path):
    reached = []

    async def app(scope, _receive, _send):
        reached.append(scope["query_string"].decode())

    async def send(_message):
        pass

    guard = AccessMiddleware(app, HOST)
    for query in ("", "key=", "key=wrong", f"key={guard.code}", f"key={guard.key}"):
        scope = {"type": kind, "path": path, "query_string": query.encode()}
        asyncio.run(guard(scope | {"headers": [(b"host", HOST.encode())]}, None, send))
    assert reached == [f"key={guard.key}"]
