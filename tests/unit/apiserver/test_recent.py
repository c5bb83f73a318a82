"""The cache of verified tokens and certificates levels off, and forgets what nobody presents."""

from wherry.apiserver.access.authentication.credential_cache import IDLE_S, CredentialCache


def test_a_value_that_is_not_used_is_forgotten() -> None:
    now = 0.0
    recent: CredentialCache[str] = CredentialCache(lambda: now)
    recent.put(b"used", "a")
    for second in range(3600):
        now = second
        recent.put(b"of a short job %d" % second, "b")
        assert recent.get(b"used") == "a"
    assert len(recent) <= IDLE_S + 2
    assert recent.get(b"of a short job 0") is None


def test_cache_evicts_the_oldest_entry_beyond_10000() -> None:
    recent: CredentialCache[int] = CredentialCache(lambda: 0.0)
    for number in range(10_001):
        recent.put(b"%d" % number, number)
    assert (len(recent), recent.get(b"0"), recent.get(b"1")) == (10_000, None, 1)
