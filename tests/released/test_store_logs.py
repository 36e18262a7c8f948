"""During an upgrade, citizens of two releases apply the same log, and must not diverge."""

from __future__ import annotations

import lzma
import pickle
from pathlib import Path

import pytest

from paxos_ray.machines.actors.store import ActorStore
from paxos_ray.machines.level import LEVEL
from tests.released.store_logs import Player
from tests.released.store_outcomes import FILE_NAME, outcomes

LOGS = [
    pytest.param(log, released, id=f"{path.parent.name}-{number}")
    for path in sorted(Path(__file__).parent.glob(f"*/{FILE_NAME}"))
    for number, (log, released) in enumerate(pickle.loads(lzma.decompress(path.read_bytes())))
]


@pytest.mark.parametrize(("log", "released"), LOGS)
def test_a_random_log_of_the_store_has_the_outcomes_of_the_release(log, released):
    for outcome, expected in zip(outcomes(log), released, strict=True):
        assert outcome == expected


def test_new_logs_have_starts_that_are_confirmed_and_overruled(monkeypatch):
    answers = set()
    has_begun = ActorStore._has_begun_as_assumed

    def noting(store, start):
        answers.add(answer := has_begun(store, start))
        return answer

    monkeypatch.setattr(ActorStore, "_has_begun_as_assumed", noting)
    Player(0, LEVEL).play(LEVEL)
    assert answers == {False, True}
