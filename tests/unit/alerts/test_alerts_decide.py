"""When a cause is told, as transcripts with a look every ten seconds."""

import msgspec
import pytest

from wherry.alerts import decide
from wherry.alerts.decide import MAX_ALERTS, MAX_MESSAGES, WINDOW_S, Cause
from wherry.alerts.message import MAX_BODY, format_message, shortened, without_markup
from wherry.alerts.settings import FOR_S, Settings, parse_settings


def cause(key, body="why"):
    return Cause("objects", key, key, body)


class Owner:
    def __init__(self):
        self.alerts, self.got, self.sent_s, self.now_s = [], [], [], 0

    def look(self, seconds, *keys, unread=(), away=False):
        for _ in range(seconds // 10):
            causes = [*map(cause, keys)]
            alerts = decide.observe(
                self.alerts, causes, unread=unread, now_s=self.now_s, for_s=FOR_S
            )
            alerts = decide.forget(alerts, ["d"], self.now_s)
            while not away and (
                told := decide.next_message(decide.due(alerts, "d"), self.sent_s, self.now_s)
            ):
                self.got.append((self.now_s, format_message(told).title))
                self.sent_s.append(self.now_s)
                alerts = decide.record(alerts, "d", told)
            # Each look is that of a new leader.
            self.alerts = msgspec.json.decode(msgspec.json.encode(alerts), type=list[decide.Alert])
            self.now_s += 10
        return self


def test_a_cause_is_told_after_two_minutes_and_its_end_after_one():
    owner = Owner().look(600, "a").look(600)
    assert owner.got == [(120, "Broken: a"), (660, "Resolved: a")]
    assert owner.alerts == []


def test_a_short_cause_is_not_told_however_often_it_returns():
    owner = Owner()
    for _ in range(5):
        owner.look(110, "a").look(70)
    assert owner.got == owner.alerts == []


def test_the_moments_in_which_a_crashing_container_runs_end_nothing():
    owner = Owner()
    for _ in range(10):
        owner.look(40, "a").look(30)
    assert [title for _, title in owner.got] == ["Broken: a"]


def test_a_source_that_cannot_be_read_gives_neither_message_nor_all_clear():
    owner = Owner().look(130, "a").look(10, "a", "b").look(900, unread=["objects"])
    assert [title for _, title in owner.got] == ["Broken: a"]


def test_a_lost_node_that_hides_a_crash_gives_no_all_clear():
    owner = Owner().look(130, "web").look(900, "node", unread=["web"]).look(200, "web")
    assert [title for _, title in owner.got] == ["Broken: web", "Broken: node", "Resolved: node"]


def test_a_destination_that_was_away_gets_what_it_missed_in_order():
    owner = Owner().look(200, "a", away=True).look(100, away=True).look(200, "a", away=True)
    titles = [title for _, title in owner.look(30, "a").got]
    assert titles == ["Broken: a", "Resolved: a", "Broken: a"]


def test_a_thousand_causes_stay_within_the_rate_and_the_bound():
    keys = [f"k{number}" for number in range(1000)]
    owner = Owner().look(700, *keys)
    assert len(owner.got) == MAX_MESSAGES
    assert owner.got[-1][1] == f"{MAX_ALERTS + 1 - (MAX_MESSAGES - 1)} more changes"
    assert len(owner.alerts) == MAX_ALERTS + 1
    assert owner.alerts[-1].cause.title == "800 more causes"
    owner.look(1500)
    assert owner.alerts == []
    times = owner.sent_s
    assert all(b - a >= WINDOW_S for a, b in zip(times, times[MAX_MESSAGES:], strict=False))


def test_a_cause_after_the_last_allowed_message_waits():
    owner = Owner().look(int(FOR_S) + 20, *(f"k{number}" for number in range(MAX_MESSAGES)))
    assert len(owner.got) == MAX_MESSAGES
    late = [decide.Due(owner.alerts[0], "ended")]
    assert not decide.next_message(late, owner.sent_s, owner.now_s)
    assert decide.next_message(late, owner.sent_s, owner.now_s + WINDOW_S) == late


def test_the_largest_state_fits_into_a_secret():
    long = "n" * 320
    worst = Cause(
        "objects", long, long, shortened('"' * 2 * MAX_BODY), long[:63], long[:260], "r" * 40
    )
    alerts = [decide.Alert(worst, 1.8e9, "ended", 1.8e9, {"0123456789": "firing"})] * (
        MAX_ALERTS + 1
    )
    assert len(msgspec.json.encode(alerts)) < 1 << 20


def test_chat_services_get_no_markup_and_no_mention():
    said = without_markup("@everyone <!channel> [a](http://b) **c** `d` _e_ DB_HOST")
    assert not set(said) & set("<>[]*`")
    assert "@everyone" not in said
    assert "_e" not in said
    assert "DB_HOST" in said


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_urls_are_read_as_editors_save_them(encoding):
    text = "# mine\r\n ntfy://a/b \r\n\r\nntfy://a/b\r\njson://c\r\n"
    data = {"urls": text.encode(encoding), "logs": "True\r\n".encode(encoding)}
    assert parse_settings(data) == Settings(("ntfy://a/b", "json://c"), logs=True)


@pytest.mark.parametrize(
    ("key", "value"),
    [("for", "soon"), ("for", "-1s"), ("logs", "yes"), ("heartbeat", "file:///etc"), ("url", "x")],
)
def test_a_mistake_is_named_and_changes_nothing(key, value):
    read = parse_settings({"urls": b"json://c", key: value.encode()})
    assert [each for each in read.mistakes if f"'{key}'" in each]
    assert read == Settings(("json://c",), mistakes=read.mistakes)
