"""The view that `paxos-ray top` makes of two samples of an invented island."""

import re
from dataclasses import replace
from io import StringIO
from types import SimpleNamespace
from typing import Any

import pytest
from rich.console import Console

from paxos_ray import CitizenStatus, Position
from paxos_ray.cli.commands import top
from paxos_ray.cli.commands.top import StatusSample
from tests.cli.statuses import HEALTHY, LEADER, NODES, SILENT

GOVERNMENT: Any = SimpleNamespace(position=Position(3, 0), acclimated=())
BEFORE = replace(LEADER, reads=10, linearizable_reads=5, writes=100, sessions=3)
AFTER = replace(BEFORE, top=Position(3, 1_007), reads=510, linearizable_reads=2_005, writes=8_100)


def sample(before: CitizenStatus | None, *citizens: CitizenStatus, **fields: Any) -> StatusSample:
    status = replace(HEALTHY, government=GOVERNMENT, citizens=citizens, **fields)
    last = before and StatusSample(replace(status, citizens=(before,)), 100.0, None)
    return StatusSample(status, 102.0, last)


@pytest.mark.parametrize(
    ("before", "rates"),
    [
        (BEFORE, "4,000 writes/s, 1,250 reads/s, "),
        (None, ""),
        (replace(BEFORE, pid=99), ""),
        (replace(BEFORE, writes=None), "1,250 reads/s, "),
    ],
)
def test_rates_are_shown_if_they_are_known(before: CitizenStatus | None, rates: str) -> None:
    assert sample(before, AFTER, SILENT).activity() == f"{rates}3 sessions"


@pytest.mark.parametrize("width", [50, 80, 200])
def test_no_word_is_broken(width: int, monkeypatch: pytest.MonkeyPatch) -> None:
    def shown(width: int) -> str:
        output = StringIO()
        monkeypatch.setattr(top, "out", console := Console(file=output, width=width))
        console.print(busy.view())
        return output.getvalue()

    reader = replace(AFTER, id="0123abcd", seat="constituent", pid=4_194_303, log_weight=1 << 26)
    nodes = tuple(replace(node, address="192.168.100.200", zone="eu-central-1a") for node in NODES)
    busy = sample(
        BEFORE,
        AFTER,
        SILENT,
        reader,
        nodes=nodes,
        health="degraded",
        health_reason="Voter c1 does not answer, so another failure would stop all writes. " * 2,
    )
    words = set(shown(width).split())
    assert words <= set(shown(1_000).split())
    assert {"degraded:", "0123abcd", "behind", "1,001", "reads/s", "1,250"} <= words
    assert bool(re.search(r"192\S+ \(eu-central-1a\)", shown(width))) == (width >= 80)
    assert ("67,108,864" in words) == (width == 200)
