"""What `paxos-ray top` computes from two looks at an invented island."""

from __future__ import annotations

from dataclasses import replace

from paxos_ray import Position
from paxos_ray.cli.commands.top import Look
from paxos_ray.cli.output.render import out
from tests.cli.output.test_status_table import ANSWERS, QUIET, SILENT


def test_rates_are_those_since_the_last_look() -> None:
    government = replace(ANSWERS, reads=10, sessions=3)
    first = Look(replace(QUIET, citizens=(government, SILENT)), 100.0, None)
    assert first.title == "shop: there is no leader", "no government is known"
    later = replace(government, top=Position(3, 1_007), reads=510)
    second = Look(replace(QUIET, citizens=(later, SILENT)), 102.0, first)
    assert second._entries(later) == 500 and second._reads(later) == 250
    assert (first._reads(government), second._reads(SILENT)) == (None, None)
    with out.capture() as captured:
        second.show()
    shown = captured.get()
    assert "silent" in shown and "1,001" in shown, "it is behind by so many entries"
