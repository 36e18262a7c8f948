"""The rates that `paxos-ray top` computes from two samples of an invented island."""

from __future__ import annotations

from dataclasses import replace

from paxos_ray import Position
from paxos_ray.cli.commands.top import StatusSample
from paxos_ray.cli.output.render import out
from tests.cli.output.test_status_table import HEALTHY, LEADER, SILENT


def test_rates_are_those_since_the_previous_sample() -> None:
    leader = replace(LEADER, reads=10, sessions=3)
    first = StatusSample(replace(HEALTHY, citizens=(leader, SILENT)), 100.0, None)
    assert first.title == "shop: there is no leader", "no government is known"
    later = replace(leader, top=Position(3, 1_007), reads=510)
    second = StatusSample(replace(HEALTHY, citizens=(later, SILENT)), 102.0, first)
    assert second._entries(later) == 500 and second._reads(later) == 250
    assert (first._reads(leader), second._reads(SILENT)) == (None, None)
    with out.capture() as captured:
        second.show()
    shown = captured.get()
    assert "silent" in shown and "1,001" in shown, (
        "the number of entries that the leader has not applied"
    )
