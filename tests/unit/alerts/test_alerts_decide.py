"""When a cause is told, as transcripts with a look every ten seconds."""

import msgspec
import pytest

from wherry.alerts import decide
from wherry.alerts.decide import MAX_ALERTS, MAX_MESSAGES, WINDOW_S, AlertCause
from wherry.alerts.message import MAX_BODY, format_message, neutralize_markdown, truncate_body
from wherry.alerts.settings import FOR_S, AlertSettings, parse_settings


def cause(key):
    """`shop/web` lies in the namespace shop, `backup/x` is a backup's, and `node/n` a node's."""
    first = key.partition("/")[0] if "/" in key else "default"
    lane = {"node": decide.CLUSTER, "backup": decide.BACKUPS}.get(first, first)
    return AlertCause("objects", key, key, "why", subject=key, reason="Failing", lane=lane)


def many(namespace, count):
    return [f"{namespace}/{number}" for number in range(count)]


class Owner:
    def __init__(self):
        self.alerts = []
        self.got = []
        self.sent = {}
        self.now_s = 0

    def look(self, seconds, *keys, away=False, **unknown):
        unknown = decide.UnobservedScope(
            **{name: frozenset(each) for name, each in unknown.items()}
        )
        for _ in range(seconds // 10):
            causes = [*map(cause, keys)]
            alerts = decide.advance_alerts(
                self.alerts, causes, unknown=unknown, now_s=self.now_s, for_s=FOR_S
            )
            alerts = decide.drop_ended_alerts(alerts, ["d"], self.now_s)
            while not away:
                lane, told = decide.next_message(
                    decide.due_notifications(alerts, "d"), self.sent, self.now_s
                )
                if not told:
                    break
                self.got.append((self.now_s, format_message(told).title))
                self.sent.setdefault(lane, []).append(self.now_s)
                alerts = decide.mark_delivered(alerts, "d", told)
            # Each look is that of a new leader.
            self.alerts = msgspec.json.decode(msgspec.json.encode(alerts), type=list[decide.Alert])
            self.now_s += 10
        return self


def test_alert_fires_after_two_minutes_and_resolves_after_one():
    owner = Owner().look(600, "a").look(600)
    assert owner.got == [(120, "Broken: a"), (660, "Resolved: a")]
    assert owner.alerts == []


def test_short_problem_never_alerts_however_often_it_recurs():
    owner = Owner()
    for _ in range(5):
        owner.look(110, "a").look(70)
    assert owner.got == owner.alerts == []


def test_brief_recoveries_of_a_crash_loop_do_not_resolve_its_alert():
    owner = Owner()
    for _ in range(10):
        owner.look(40, "a").look(30)
    assert [title for _, title in owner.got] == ["Broken: a"]


def test_unreadable_source_neither_fires_nor_resolves_alerts():
    owner = Owner().look(130, "a").look(10, "a", "b").look(900, sources=["objects"])
    assert [title for _, title in owner.got] == ["Broken: a"]


def test_lost_node_does_not_resolve_the_crash_alert_it_hides():
    owner = Owner().look(130, "web").look(900, "node", objects=[("", "web")]).look(200, "web")
    assert [title for _, title in owner.got] == ["Broken: web", "Broken: node", "Resolved: node"]


def test_recovered_destination_gets_missed_messages_in_order():
    owner = Owner().look(200, "a", away=True).look(100, away=True).look(200, "a", away=True)
    titles = [title for _, title in owner.look(30, "a").got]
    assert titles == ["Broken: a", "Resolved: a", "Broken: a"]


def test_missing_evidence_does_not_resolve_an_alert():
    owner = Owner().look(130, "web").look(900, reasons=[("", "Failing")])
    assert [title for _, title in owner.got] == ["Broken: web"]
    assert owner.look(70).got[-1][1] == "Resolved: web"


def test_thousand_alerts_stay_within_the_rate_limit_and_are_summarized():
    owner = Owner().look(700, *many("a", 1000))
    titles = [title for _, title in owner.got]
    assert len(titles) == MAX_MESSAGES + 1
    assert "Broken: 800 more causes" in titles
    assert titles[-1] == f"Broken: a/9, and {MAX_ALERTS - MAX_MESSAGES} more"
    assert len(owner.alerts) == MAX_ALERTS + 1
    owner.look(1500)
    assert owner.alerts == []
    times = owner.sent["a"]
    assert all(b - a >= WINDOW_S for a, b in zip(times, times[MAX_MESSAGES:], strict=False))


@pytest.mark.parametrize("other", ["node/lost", "backup/photos", "b/web"])
def test_alert_flood_in_one_namespace_delays_no_other_alert(other):
    def told_at(*crowd):
        got = Owner().look(200, *crowd).look(200, *crowd, other).got
        return [at_s for at_s, title in got if title == f"Broken: {other}"]

    assert told_at(*many("a", 500)) == told_at() == [320]


def test_alert_over_the_rate_limit_waits_unless_it_is_about_a_node():
    first = [*many("a", MAX_MESSAGES), *many("node", MAX_MESSAGES)]
    owner = Owner().look(130, *first).look(700, *first, "a/late", "node/late")
    assert owner.got[2 * MAX_MESSAGES :] == [(250, "Broken: node/late"), (720, "Broken: a/late")]


def test_namespaces_share_a_global_alert_limit_round_robin():
    keys = [key for namespace in "abcdef" for key in many(namespace, 9)]
    titles = [title for _, title in Owner().look(200, *keys).got]
    assert titles[:6] == [f"Broken: {namespace}/0" for namespace in "abcdef"]
    assert len(titles) == decide.MAX_OF_NAMESPACES
    assert titles[-1].endswith("and 24 more")


def test_node_then_backup_alerts_go_first_and_firing_precedes_resolved():
    now = ["a/new", "backup/b", "node/n"]
    owner = Owner().look(130, "a/old", "node/old").look(130, *now, away=True).look(10, *now)
    assert [title for _, title in owner.got[2:]] == [
        "Broken: node/n",
        "Broken: backup/b",
        "Broken: a/new",
        "Resolved: node/old",
        "Resolved: a/old",
    ]


def test_the_largest_state_fits_into_a_secret():
    long = "n" * 320
    worst = AlertCause(
        "objects",
        long,
        long,
        truncate_body('"' * 2 * MAX_BODY),
        long[:63],
        long[:260],
        "r" * 40,
        long[:63],
    )
    alerts = [decide.Alert(worst, 1.8e9, "ended", 1.8e9, {"0123456789": "firing"})] * (
        MAX_ALERTS + 1
    )
    assert len(msgspec.json.encode(alerts)) < 1 << 20


def test_chat_services_get_no_markup_and_no_mention():
    said = neutralize_markdown("@everyone <!channel> [a](http://b) **c** `d` _e_ DB_HOST")
    assert not set(said) & set("<>[]*`")
    assert "@everyone" not in said
    assert "_e" not in said
    assert "DB_HOST" in said


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_url_list_is_read_in_any_encoding_with_comments_and_crlf(encoding):
    text = "# mine\r\n ntfy://a/b \r\n\r\nntfy://a/b\r\njson://c\r\n"
    data = {"urls": text.encode(encoding), "logs": "True\r\n".encode(encoding)}
    assert parse_settings(data) == AlertSettings(("ntfy://a/b", "json://c"), logs=True)


@pytest.mark.parametrize(
    ("key", "value"),
    [("for", "soon"), ("for", "-1s"), ("logs", "yes"), ("heartbeat", "file:///etc"), ("url", "x")],
)
def test_invalid_setting_is_reported_and_ignored(key, value):
    read = parse_settings({"urls": b"json://c", key: value.encode()})
    assert [each for each in read.mistakes if f"'{key}'" in each]
    assert read == AlertSettings(("json://c",), mistakes=read.mistakes)
