"""The recorder and the reader of the history, on a registry over a store in memory."""

import asyncio
import contextlib
import functools
import random
import sqlite3
from base64 import b64encode
from collections.abc import AsyncIterator, Callable, Iterator
from pathlib import Path
from typing import Any

import orjson
import pytest

from support.apiserver.encryption_files import IDENTITY, key, write_config
from support.search import sized
from support.waiting import eventually
from wherry.api.errors import (
    BadRequestError,
    ExpiredError,
    MethodNotAllowedError,
    NotFoundError,
    ServiceUnavailableError,
)
from wherry.api.history import Change
from wherry.api.kinds import CONFIG_MAP, LEASE, NAMESPACE, SECRET, Kind
from wherry.apiserver.encryption.config import EncryptionPolicy
from wherry.apiserver.history.database import FILE_NAME, HistoryDatabase
from wherry.apiserver.history.flags import HistoryFlags
from wherry.apiserver.history.reader import HistoryReader, HistoryWindow
from wherry.apiserver.history.recorded_keys import locate_key
from wherry.apiserver.history.recorder import HistoryRecorder
from wherry.apiserver.history.version_blocks import VersionBlock, unpack_block
from wherry.apiserver.registry.config import RegistryConfig
from wherry.apiserver.registry.local_api import LocalApi
from wherry.apiserver.registry.registry import Registry
from wherry.apiserver.serving.space_monitor import MonitoredStore, SpaceMonitor
from wherry.apiserver.verbs import ApiRequest, DeleteOptions, ListOptions, User
from wherry.kinds.catalogue import BUILT_IN
from wherry.machine.rotation.reencryption import check_files
from wherry.store.kv import DeleteRange, Put
from wherry.store.memory import MemoryStore
from wherry.store.mvcc.log_commands import NOSPACE

DAY_S = 86400


class Clock:
    """`wait` lets time pass; `date` alone is a clock that is set."""

    def __init__(self) -> None:
        self.date = 1_800_000_000.0
        self.uptime = 0.0

    def now(self) -> float:
        return self.date

    def monotonic(self) -> float:
        return self.uptime

    def wait(self, seconds: float) -> None:
        self.date += seconds
        self.uptime += seconds


class Master:
    """Writes as `alice`, one second apart."""

    recorder: HistoryRecorder
    past: HistoryReader

    def __init__(self, clock: Clock) -> None:
        self.clock = clock
        self.store = MemoryStore(clock)
        monitored = MonitoredStore(self.store, SpaceMonitor(self.store))
        config = RegistryConfig(authors=True, namespace_content=False)
        self.registry = Registry(monitored, clock=clock, rng=random.Random(), config=config)
        self.api = LocalApi(self.registry, User("alice"))

    @contextlib.asynccontextmanager
    async def recording(
        self,
        directory: Path | None = None,
        *,
        age_s: int = 7 * DAY_S,
        most_bytes: int = 1 << 30,
        keys: Path | None = None,
        asked: bool = True,
    ) -> AsyncIterator[None]:
        flags = HistoryFlags(history_max_age=age_s, history_max_bytes=most_bytes)
        self.recorder = HistoryRecorder(
            self.store, HistoryDatabase(directory), EncryptionPolicy(keys), flags, self.clock
        )
        self.past = HistoryReader(self.recorder, self.registry)
        async with asyncio.TaskGroup() as tasks:
            task = tasks.create_task(self.recorder.run())
            try:
                if asked:
                    await self.round()
                yield
            finally:
                task.cancel()

    async def round(self) -> float:
        """Record everything, and return the time."""
        self.clock.wait(1)
        await self.registry.feed.wait_for_revision(self.store.state.revision, None)
        await self.recorder.catch_up(120)
        self.clock.wait(1)
        return self.clock.now() - 1

    async def put(self, name: str, value: str, namespace: str = "default") -> None:
        self.clock.wait(1)
        body = orjson.dumps({"metadata": {"name": name}, "data": {"v": value}})
        try:
            await self.api.patch(CONFIG_MAP, name, body, namespace)
        except NotFoundError:
            await self.api.create(CONFIG_MAP, body, namespace)

    async def namespace(self, name: str) -> None:
        await self.api.create(NAMESPACE, orjson.dumps({"metadata": {"name": name}}))

    async def at(self, time: float, namespace: str = "default", limit: int = 0) -> dict[str, str]:
        moment = await self.past.snapshot_at(round(time * 1e6))
        token = ""
        found = {}
        while True:
            request = ApiRequest("list", BUILT_IN[CONFIG_MAP], namespace)
            page = await moment.list(request, ListOptions(limit=limit, continue_token=token))
            assert len(page.items) <= (limit or 5000)
            for obj in map(orjson.loads, page.items):
                assert obj["metadata"]["name"] not in found
                found[obj["metadata"]["name"]] = obj["data"]["v"]
            if not (token := page.continue_token):
                return found

    async def changes(
        self, name: str, namespace: str = "default", kind: Kind = CONFIG_MAP, limit: int = 0
    ) -> list[Change]:
        request = ApiRequest("get", BUILT_IN[kind], namespace, name)
        token = ""
        found = []
        while True:
            page = await self.past.object_changes(
                request, HistoryWindow(limit=limit, continue_token=token)
            )
            found += page.items
            if not (token := page.continue_token):
                return found

    async def compact(self) -> None:
        await self.registry.feed.wait_for_revision(self.store.state.revision, None)
        await self.store.compact(self.store.state.revision)


@contextlib.asynccontextmanager
async def master(clock: Clock | None = None) -> AsyncIterator[Master]:
    made = Master(clock or Clock())
    async with asyncio.TaskGroup() as tasks:
        running = tasks.create_task(made.registry.run())
        try:
            await made.registry.synced.wait()
            await made.namespace("default")
            yield made
        finally:
            running.cancel()
            await made.store.close()


def in_a_loop(test: Callable[..., Any]) -> Callable[..., None]:
    """Run a test on a real event loop: the file has a thread, which virtual time would outrun."""

    @functools.wraps(test)
    def run(**arguments: Any) -> None:
        asyncio.run(test(**arguments))

    return run


def blocks(directory: Path) -> Iterator[VersionBlock]:
    with contextlib.closing(sqlite3.connect(directory / FILE_NAME)) as connection:
        yield from map(VersionBlock._make, connection.execute("SELECT * FROM blocks").fetchall())


def noise(rng: random.Random, size: int) -> str:
    return rng.randbytes(size // 2).hex()


@pytest.mark.parametrize(
    ("path", "expected"),
    [
        ("/registry/pods/a/b", ("", "pods", "a")),
        ("/registry/minions/n", ("", "nodes", "")),
        ("/registry/services/specs/a/b", ("", "services", "a")),
        ("/registry/example.com/widgets/a/b", ("example.com", "widgets", "a")),
        ("/registry/example.com/secrets/b", ("example.com", "secrets", "")),
        ("/coreos.com/network/subnets/10.0.0.0-24", ("wherry.io", "subnetleases", "")),
        ("/registry/leases/kube-node-lease/n", None),
        ("/registry/masterleases/10.0.0.1:6443", None),
        ("/registry/ranges/serviceips/10.96.0.1", None),
        ("/registry/pods/a/b/c", None),
        ("/registry/pods/b", None),
        ("/wherry/author", None),
        ("compact_rev_key", None),
    ],
)
def test_storage_key_decides_whether_an_object_is_recorded(
    path: str, expected: tuple[str, str, str] | None
) -> None:
    place = locate_key(path.encode())
    assert (place and place[1:]) == expected


@in_a_loop
async def test_restarts_of_a_lone_store_leave_no_gap(tmp_path: Path) -> None:
    """The revision jumps at each start; later starts follow a life without a change."""
    async with master() as m:
        async with m.recording(tmp_path):
            await m.put("a", "recorded")
            await m.round()
        await m.put("a", "not yet")
        for revision in (10**9, 10**10, 10**11):
            m.store.state.jump_to(revision)
            async with m.recording(tmp_path, asked=False):
                await eventually(lambda: m.recorder._reached.revision == m.store.state.revision)
        async with m.recording(tmp_path, asked=False):
            await m.recorder.catch_up(120)
            assert not (await m.past.recorded_span()).gaps
            assert len(await m.changes("a")) == 2


@pytest.mark.parametrize("seed", range(sized(1, release=20)))
@in_a_loop
async def test_point_in_time_read_is_exact_or_is_rejected(tmp_path: Path, seed: int) -> None:
    """Through restarts, gaps and a bound that drops the oldest changes again and again."""
    rng = random.Random(seed)
    objects = {}
    states = []
    most_bytes = 200_000
    async with master() as m:

        async def write(count: int) -> None:
            for _ in range(count):
                name = f"cm-{rng.randrange(12)}"
                if name in objects and rng.random() < 0.3:
                    await m.api.delete(CONFIG_MAP, name, "default")
                    del objects[name]
                else:
                    objects[name] = noise(rng, 2000)
                    await m.put(name, objects[name])
                m.clock.wait(1)
                states.append((m.clock.now() - 0.5, dict(objects)))

        for life in range(6):
            async with m.recording(tmp_path, most_bytes=most_bytes):
                for _ in range(3):
                    await write(15)
                    await m.round()
                    assert (tmp_path / FILE_NAME).stat().st_size <= most_bytes
            await write(5)
            if life % 2:
                await m.compact()
        async with m.recording(tmp_path, most_bytes=most_bytes):
            span = await m.past.recorded_span()
            read = 0
            since = max(span.since, span.trimmed["default"])
            assert since > states[0][0]
            assert span.gaps
            assert not span.problem
            for time, expected in states:
                if time < since or any(g.since < time < g.until for g in span.gaps):
                    with pytest.raises(ExpiredError, match=r"reach back|has a gap"):
                        await m.at(time)
                else:
                    assert await m.at(time, limit=rng.choice([0, 5])) == expected
                    read += 1
            assert read > 30
            assert await m.at(span.until) == objects


@in_a_loop
async def test_namespace_that_fills_the_history_trims_only_its_own_changes() -> None:
    rng = random.Random(1)
    async with master() as m, m.recording(most_bytes=400_000):
        await m.namespace("loud")
        await m.put("settings", "old")
        await m.put("kept", "1", "loud")
        then = await m.round()
        for number in range(60):
            await m.put("settings", str(number))
            await m.put("large", noise(rng, 20_000), "loud")
            await m.round()
        assert await m.at(then) == await m.at(then, "") == {"settings": "old"}
        assert len(await m.changes("settings")) == 61
        with pytest.raises(ExpiredError, match="that of namespace loud begins at"):
            await m.at(then, "loud")
        span = await m.past.recorded_span()
        assert list(span.trimmed) == ["loud"]
        assert set(await m.at(span.trimmed["loud"], "loud")) == {"kept", "large"}


@in_a_loop
async def test_oldest_changes_are_trimmed_globally_if_no_namespace_is_large() -> None:
    rng = random.Random(1)
    async with master() as m, m.recording(most_bytes=300_000):
        names = [f"n{number}" for number in range(12)]
        for name in names:
            await m.namespace(name)
        then = await m.round()
        for _ in range(20):
            for name in names:
                await m.put("a", noise(rng, 2000), name)
            await m.round()
        span = await m.past.recorded_span()
        assert (span.since > then, span.trimmed, span.problem) == (True, {}, "")


@in_a_loop
async def test_changes_are_paginated_with_writer_time_and_user() -> None:
    async with master() as m, m.recording():
        began = m.clock.now()
        await m.put("a", "1")
        await m.put("a", "2")
        m.clock.wait(1)
        request = ApiRequest("delete", BUILT_IN[CONFIG_MAP], "default", "a", user=User("bob"))
        request.authenticated = "carol"
        await m.registry.delete(request, DeleteOptions())
        stored = b'{"metadata":{"name":"a"},"apiVersion":"v1","kind":"ConfigMap"}'
        await m.store.txn((), [Put(b"/registry/configmaps/default/a", stored)])
        await m.store.txn((), [Put(b"/registry/configmaps/default/a", b"\xff no object")])
        m.clock.wait(100)
        found = await m.changes("a", limit=1)
        assert [
            (c.type, round(c.time - began), c.user, c.impersonated, c.fields) for c in found
        ] == [
            ("ADDED", 1, "alice", "", ()),
            ("MODIFIED", 2, "alice", "", ("data.v",)),
            ("DELETED", 3, "carol", "bob", ()),
            ("ADDED", 3, "", "", ()),
        ]
        assert orjson.loads(bytes(found[2].object))["data"] == {"v": "2"}
        assert await m.at(found[1].time) == {"a": "2"}
        assert await m.at(found[1].time - 1e-6) == {"a": "1"}
        assert await m.at(m.clock.now()) == {}
        with pytest.raises(BadRequestError, match="in the future"):
            await m.at(m.clock.now() + 3600)


@in_a_loop
async def test_the_changes_have_no_lease_and_no_data_of_a_secret(tmp_path: Path) -> None:
    data = b64encode(b"hunter2").decode()
    applied = orjson.dumps({"stringData": {"password": "hunter2"}}).decode()
    annotations = {
        "kubectl.kubernetes.io/last-applied-configuration": applied,
        "kapp.k14s.io/original": applied,
        "team": "blue",
    }
    secret = {"metadata": {"name": "s", "annotations": annotations}, "data": {"password": data}}
    async with master() as m:
        await m.api.create(SECRET, orjson.dumps(secret), "default")  # found, not followed
        async with m.recording(tmp_path):
            await m.api.patch(SECRET, "s", b'{"stringData":{"other":"hunter2"}}', "default")
            await m.api.create(LEASE, b'{"metadata":{"name":"hunter2"}}', "default")
            await m.round()
            last = orjson.loads(bytes((await m.changes("s", kind=SECRET))[1].object))
            assert last["data"] == {"password": "", "other": ""}
            assert last["metadata"]["annotations"]["team"] == "blue"
            with pytest.raises(MethodNotAllowedError, match="not recorded"):
                await m.changes("hunter2", kind=LEASE)
    of_changes = (block for block in blocks(tmp_path) if block.id > 0)
    kept = repr([unpack_block(EncryptionPolicy(), block) for block in of_changes]).encode()
    kept += (tmp_path / FILE_NAME).read_bytes()
    assert b"password" in kept
    assert b"hunter2" not in kept
    assert data.encode() not in kept


def secret_values(directory: Path, keys: Path | None = None) -> list[str]:
    """The names of the Secrets whose former values the file has."""
    found = (unpack_block(EncryptionPolicy(keys), b) for b in blocks(directory) if b.id < 0)
    return sorted(orjson.loads(value)["metadata"]["name"] for [(value, _)] in found)


async def lose_secret(m: Any, name: str, namespace: str = "default", size: int = 8) -> None:
    body = {"metadata": {"name": name}, "stringData": {"p": noise(random.Random(name), size)}}
    await m.api.create(SECRET, orjson.dumps(body), namespace)
    await m.api.delete(SECRET, name, namespace)


@in_a_loop
async def test_deleted_secret_is_kept_for_a_day_and_encrypted_as_in_the_store(tmp_path) -> None:
    directory = tmp_path / "history"
    keys = write_config(tmp_path, key("one"), resources="secrets")
    async with master() as m, m.recording(directory, keys=keys):
        await lose_secret(m, "pg")
        await m.round()
        assert [bool(block.provider) for block in blocks(directory) if block.id < 0] == [True]
        for hours, expected in ((23, ["pg"]), (2, [])):
            m.clock.wait(hours * 3600)
            await m.round()
            assert secret_values(directory, keys) == expected


@in_a_loop
async def test_churn_of_secrets_costs_only_its_own_namespace(tmp_path: Path) -> None:
    async with master() as m, m.recording(tmp_path, most_bytes=1 << 20):
        await m.namespace("busy")
        await lose_secret(m, "pg")
        for number in range(12):
            await lose_secret(m, f"s{number:02}", "busy", 40_000)
        await m.round()
    kept = secret_values(tmp_path)
    assert (kept[0], kept[-1]) == ("pg", "s11")
    assert sum(len(block.data) for block in blocks(tmp_path) if block.id < 0) <= (1 << 20) // 8


@pytest.mark.parametrize("in_a_gap", [False, True])
@in_a_loop
async def test_recreated_namespace_does_not_inherit_history(
    tmp_path: Path, *, in_a_gap: bool
) -> None:
    async with master() as m:
        await m.namespace("team")
        async with m.recording(tmp_path):
            for name in ("gone", "both"):
                await m.put(name, "theirs", "team")
            then = await m.round()
        for old in (b"configmaps/team/gone", b"configmaps/team/both", b"namespaces/team"):
            await m.store.txn((), [DeleteRange(b"/registry/" + old)])
        await m.registry.feed.wait_for_revision(m.store.state.revision, None)
        await m.namespace("team")
        await m.put("both", "ours", "team")
        if in_a_gap:
            await m.compact()
        assert await m.registry.feed.wait_for_revision(m.store.state.revision, None)
        async with m.recording(tmp_path):
            assert await m.at(then, "team") == {}
            assert await m.at(m.clock.now(), "team") == {"both": "ours"}
            assert await m.changes("gone", "team") == []
            [only] = await m.changes("both", "team")
            assert b"theirs" not in bytes(only.object)
            assert not only.fields
            for namespace in ("team", ""):
                page = await m.past.timeline(
                    namespace, HistoryWindow(), lambda p: p.namespace == "team"
                )
                assert [change.name for change in page.items] == ["both"]
            assert await m.at(then, "") == {"gone": "theirs", "both": "theirs"}


@in_a_loop
async def test_recreated_namespace_inherits_no_history_before_it_is_recorded(
    tmp_path: Path,
) -> None:
    async with master() as m, m.recording(tmp_path):
        await m.put("a", "theirs")
        then = await m.round()
        async with m.recorder.database.recorder_lock():  # holds the recorder up
            await m.store.txn((), [DeleteRange(b"/registry/namespaces/default")])
            await m.namespace("default")
            await m.registry.feed.wait_for_revision(m.store.state.revision, None)
            assert await m.at(then) == {}


@in_a_loop
async def test_old_changes_expire_but_unchanged_objects_are_kept(tmp_path: Path) -> None:
    async with master() as m, m.recording(tmp_path, age_s=DAY_S):
        for name, value in (("kept", "1"), ("kept", "2"), ("gone", "1")):
            await m.put(name, value)
            then = await m.round()
        await m.api.delete(CONFIG_MAP, "gone", "default")
        await m.round()
        m.clock.wait(2 * DAY_S)
        now = await m.round()
        assert now - DAY_S - 200 < (await m.past.recorded_span()).since <= now - DAY_S
        assert await m.at(now - DAY_S) == {"kept": "2"}
        assert (len(await m.changes("kept")), await m.changes("gone")) == (1, [])
        with pytest.raises(ExpiredError):
            await m.at(then)
    assert sum(block.resource == "/registry/configmaps/" for block in blocks(tmp_path)) == 1


@in_a_loop
async def test_objects_exceeding_history_max_bytes_are_reported(tmp_path: Path) -> None:
    async with master() as m:
        await m.put("large", noise(random.Random(1), 400_000))
        async with m.recording(tmp_path, most_bytes=100_000):
            assert "exceed --history-max-bytes" in (await m.past.recorded_span()).problem
            with pytest.raises(ServiceUnavailableError, match="--history-max-bytes"):
                await m.at(m.clock.now())
            assert (tmp_path / FILE_NAME).stat().st_size < 100_000


@pytest.mark.parametrize(
    ("attempt_s", "expected_s"), [(0, [20, 80]), (30, [600, 2400]), (600, [3600, 3600])]
)
@in_a_loop
async def test_backoff_of_too_small_history_grows_with_attempt_duration(
    tmp_path, monkeypatch, attempt_s, expected_s
):
    pauses = asyncio.Queue()
    resumed = asyncio.Semaphore(0)
    sleep = asyncio.sleep
    record = HistoryRecorder._record_by_resync

    async def slow_attempt(recorder, state):
        nonlocal recording
        recording = asyncio.current_task()
        m.clock.wait(attempt_s)
        await record(recorder, state)

    async def held_sleep(seconds):
        if seconds and asyncio.current_task() is recording:
            pauses.put_nowait(seconds)
            await resumed.acquire()
        else:
            await sleep(seconds)

    recording = None
    monkeypatch.setattr(HistoryRecorder, "_record_by_resync", slow_attempt)
    monkeypatch.setattr(asyncio, "sleep", held_sleep)
    async with master() as m:
        await m.put("large", noise(random.Random(1), 400_000))
        async with m.recording(tmp_path, most_bytes=100_000):
            first_s = await pauses.get()
            resumed.release()
            assert [first_s, await pauses.get()] == expected_s


@in_a_loop
async def test_clock_jump_does_not_lose_history(tmp_path: Path) -> None:
    async with master() as m:
        async with m.recording(tmp_path):
            await m.put("a", "1")
            await m.put("b", "1")
            first = (await m.changes("a"))[0].time
            await m.round()
        m.clock.date -= DAY_S  # a boot without a battery
        async with m.recording(tmp_path):
            assert "clock is before" in m.recorder.problem
            m.clock.date += DAY_S
            assert await m.at(await m.round()) == {"a": "1", "b": "1"}
            m.clock.date += 100 * DAY_S
            await m.put("a", "2")
            await m.round()
            m.clock.date -= 100 * DAY_S
            await m.round()
            assert "clock is before" in m.recorder.problem
            m.clock.wait(3600)
            await m.round()
            assert await m.at(await m.round()) == {"a": "2", "b": "1"}
            assert await m.at(first) == {"a": "1"}
            assert ["set back" in gap.reason for gap in (await m.past.recorded_span()).gaps] == [
                True
            ]


@pytest.mark.parametrize("writes", [0, 10], ids=["lower", "overtaken"])
@in_a_loop
async def test_restored_or_replaced_store_is_recorded_as_a_gap(tmp_path: Path, writes: int) -> None:
    clock = Clock()
    async with master(clock) as m, m.recording(tmp_path):
        await m.put("a", "old")
        await m.put("b", "old")
        then = await m.round()
    async with master(clock) as m:
        await m.put("a", "new")  # at the same revision
        for number in range(writes):
            await m.namespace(f"n{number}")
        async with m.recording(tmp_path):
            assert [g.reason for g in (await m.past.recorded_span()).gaps] == [
                "the store was restored or replaced"
            ]
            assert await m.at(then, "") == {"a": "old", "b": "old"}
            assert await m.at(await m.round()) == {"a": "new"}


def _flip_block(path: Path) -> None:
    with contextlib.closing(sqlite3.connect(path)) as connection, connection:
        connection.execute("UPDATE blocks SET data = x'00'")


def _newer_format(path: Path) -> None:
    with contextlib.closing(sqlite3.connect(path)) as connection:
        connection.execute("PRAGMA user_version = 99")


DAMAGE: dict[str, Any] = {
    "deleted": Path.unlink,
    "emptied": lambda path: path.write_bytes(b""),
    "cut short": lambda path: path.write_bytes(path.read_bytes()[:9000]),
    "overwritten": lambda path: path.write_bytes(b"x" * 50_000),
    "a block": _flip_block,
    "a newer format": _newer_format,
}


@pytest.mark.parametrize("damage", DAMAGE)
@in_a_loop
async def test_corrupt_history_file_is_recreated(tmp_path: Path, damage: str) -> None:
    async with master() as m:
        async with m.recording(tmp_path):
            await m.put("a", "1")
            then = await m.round()
        DAMAGE[damage](tmp_path / FILE_NAME)
        async with m.recording(tmp_path):
            with pytest.raises((ServiceUnavailableError, ExpiredError)):
                await m.at(then)
            await m.round()
            assert await m.at(await m.round()) == {"a": "1"}


@in_a_loop
async def test_recorder_waits_for_an_unusable_directory_without_a_gap(tmp_path: Path) -> None:
    directory = tmp_path / "history"
    async with master() as m, m.recording(directory):
        directory.rename(tmp_path / "away")
        directory.touch()
        await m.put("a", "1")
        then = await m.round()
        assert str(directory) in m.recorder.problem
        directory.unlink()
        (tmp_path / "away").rename(directory)
        await m.put("a", "2")
        await m.round()
        assert await m.at(then) == {"a": "1"}
        assert not (await m.past.recorded_span()).gaps


@in_a_loop
async def test_history_file_follows_the_encryption_configuration(tmp_path: Path) -> None:
    directory = tmp_path / "history"

    def config(*providers: Any) -> Path:
        return write_config(tmp_path, *providers, resources="configmaps")

    def stale(keys: Path) -> int:
        found = check_files(tmp_path, tmp_path, EncryptionPolicy(keys), print, delete=False)
        return sum(counts.total() for path, counts in found if path.endswith(FILE_NAME))

    async with master() as m:
        async with m.recording(directory):
            await m.put("a", noise(random.Random(1), 20_000))
            then = await m.round()
            before = await m.at(m.clock.now())
        for providers in ((key("one"), IDENTITY), (key("two", provider="aescbc"), key("one"))):
            [old] = [b.data for b in blocks(directory) if b.resource == "/registry/configmaps/"]
            keys = config(*providers)
            assert stale(keys) == 1
            async with m.recording(directory, keys=keys):
                assert await m.at(then) == before
            assert stale(keys) == 0
            assert old[5000:5032] not in (directory / FILE_NAME).read_bytes()
        async with m.recording(directory, keys=(keys := config(key("three")))):
            with pytest.raises(ExpiredError):  # its key is gone
                await m.at(then)
            await m.put("b", "1")
            await m.round()
        assert stale(keys) == 0


@in_a_loop
async def test_a_round_without_changes_does_not_write_the_file(tmp_path: Path) -> None:
    async with master() as m:
        async with m.recording(tmp_path):
            await m.round()
        before = (tmp_path / FILE_NAME).read_bytes()
        await m.api.create(LEASE, b'{"metadata":{"name":"a"}}', "default")
        flags = HistoryFlags(history_max_age=DAY_S, history_max_bytes=1 << 30)
        recorder = HistoryRecorder(
            m.store, HistoryDatabase(tmp_path), EncryptionPolicy(), flags, m.clock
        )
        for wait_s, same in ((5, True), (60, False)):
            m.clock.wait(wait_s)
            await recorder._try_round(on_demand=False)  # as the timer does
            assert ((tmp_path / FILE_NAME).read_bytes() == before) == same
        recorder.database.close()


@in_a_loop
async def test_deletions_succeed_and_are_recorded_under_nospace_alarm() -> None:
    async with master() as m, m.recording():
        await m.put("a", "1")
        m.store.state.alarms.add((1, NOSPACE))
        await m.api.delete(CONFIG_MAP, "a", "default")
        assert [(c.type, c.user) for c in await m.changes("a")] == [
            ("ADDED", "alice"),
            ("DELETED", ""),
        ]
