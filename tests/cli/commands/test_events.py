"""`paxos-ray events`, with an island that returns canned responses."""

import json
from contextlib import nullcontext
from types import SimpleNamespace
from typing import Any

import pytest

from paxos_ray import IslandEvent, IslandShutDown, TimedOut
from paxos_ray.cli import cluster, secret
from paxos_ray.cli.commands import events

DIED = IslandEvent(1e9, "died", "warning", "It died: [red]\x1b[2J\nbadly.", citizen="a")
PAUSE = IslandEvent(1e9 + 1, "pause", "info", "Writes paused.", pause_s=0.04)


@pytest.fixture(autouse=True)
def island(monkeypatch: pytest.MonkeyPatch) -> None:
    answers = [(PAUSE,), TimedOut("away"), (DIED, PAUSE), IslandShutDown("ended")]

    def answer(timeout_s: float) -> Any:
        if isinstance(result := answers.pop(0), Exception):
            raise result
        return result

    fake = SimpleNamespace(name="shop", events=answer)
    monkeypatch.setattr(cluster, "running", nullcontext)
    monkeypatch.setattr(secret, "attach", lambda _: fake)
    monkeypatch.setattr(events, "POLL_INTERVAL_S", 0)


def test_json_has_a_line_for_each_event(program: Any) -> None:
    (line,) = program("events", "shop", "--json").out.splitlines()
    assert IslandEvent(**json.loads(line)) == PAUSE


def test_follow_prints_each_event_once_until_the_island_stops(program: Any) -> None:
    ran = program("events", "shop", "--follow")
    texts = [line.partition("  ")[2] for line in ran.out.splitlines()]
    assert texts == ["Writes paused.", r"It died: [red]\x1b[2J\nbadly."]
    assert ran.code == 0 and "has shut down" in ran.err
