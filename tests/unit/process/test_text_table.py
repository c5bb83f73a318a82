"""Tables in the output of commands."""

from wherry.process.text_table import format_columns, format_grid


def test_columns_are_as_wide_as_their_longest_cell():
    rows = [("NAME", "AGE", "NOTE"), ("master-1", "3d", ""), ("m", "10 min", "new")]
    assert format_columns(rows) == [
        "NAME      AGE     NOTE",
        "master-1  3d",
        "m         10 min  new",
    ]


def test_the_grid_is_that_of_etcdctl():
    assert format_grid(("ID", "STATUS"), [("8e9e05", "up")]).splitlines() == [
        "+--------+--------+",
        "|   ID   | STATUS |",
        "+--------+--------+",
        "| 8e9e05 |     up |",
        "+--------+--------+",
    ]
