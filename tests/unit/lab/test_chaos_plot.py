"""An experiment's picture shows only what was measured."""

from lablib.chaos.clients import Report, Second
from lablib.chaos.plot import draw
from lablib.chaos.timeline import Kind, Moment


def test_unused_probes_and_the_warm_up_are_left_out(tmp_path):
    seconds = [
        Second(at, http_ok=9, http_failed=0, dns_ok=0, dns_failed=1) for at in range(100, 140)
    ]
    moments = [Moment(130, Kind.FAULT, "cut")]
    reports = [Report("node-1", seconds)]
    moments.append(Moment(100, Kind.ELECTION, "master-1 leads"))
    figure = draw(tmp_path / "a.svg", "cut", (100, 140), moments, reports, [126.0], warm_up_s=25)
    _, labels = figure.axes[2].get_legend_handles_labels()
    assert labels == ["requests to the Service", "DNS queries", "failed: 40"]
    assert figure.axes[1].get_xlim() == (25, 40)
    assert [text.get_position()[0] for text in figure.axes[0].texts] == [25, 30]
