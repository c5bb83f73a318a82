"""Which words of a Secret are hidden in alerts."""

from wherry.alerts.alert_text import strings_to_redact


def test_the_password_of_each_url_is_hidden():
    words = strings_to_redact([b"a postgres://ann:pa:ss/1@db:5432 b amqp://bob:second@mq c://x:@y"])
    assert {"pa:ss/1", "second"} <= set(words)


def test_a_megabyte_of_urls_with_ports_is_read_in_one_pass():
    """A pattern that looked for `@` behind each port took hours for it."""
    assert len(strings_to_redact([b'"http://host:80/", ' * 55_000])) == 2
