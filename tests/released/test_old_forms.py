"""The operations with named fields do just what the store's old forms do."""

from __future__ import annotations

import pytest

from paxos_ray.machines.level import LEVEL, Feature
from paxos_ray.machines.operations import Batch, decode, encode_batch
from tests.machines.actors.methods.old_callers import for_level
from tests.released.store_logs import Player
from tests.released.store_outcomes import outcomes


def in_old_forms(body: bytes) -> bytes:
    batch = decode(body)
    if not isinstance(batch, Batch):
        return body
    operations = [for_level(each, Feature.NAMED_FIELDS - 1) for each in batch.operations]
    return encode_batch(*batch._replace(operations=operations))


@pytest.mark.parametrize("seed", range(4))
def test_a_random_log_has_the_same_outcomes_in_the_old_forms(seed, monkeypatch):
    # Early activations have no old form, and a start in an envelope publishes no `NewActorEvent`.
    monkeypatch.setattr(Feature, "EARLY_ACTIVATIONS", LEVEL + 1)
    player = Player(seed, LEVEL)
    player.play(LEVEL)
    log = [(entry.stamp, entry.body) for entry in player.shop.log.entries[1:]]
    old_log = [(stamp, in_old_forms(body)) for stamp, body in log]
    assert any(b"actors.with_attributes" in body for _, body in old_log)
    assert not any(b"actors.commit_turns" in body for _, body in old_log)
    for outcome, expected in zip(outcomes(log), outcomes(old_log), strict=True):
        assert outcome == expected
