"""Which of the listed citizens a starting coordinator leaves alone until the island is founded."""

from types import SimpleNamespace

import pytest

from paxos_ray.coordinator.membership.early_citizens import early_among, early_ids
from paxos_ray.coordinator.relaying.members import Member
from tests.coordinator.fake_citizens import Silent


@pytest.fixture(autouse=True)
def context(monkeypatch: pytest.MonkeyPatch) -> SimpleNamespace:
    context = SimpleNamespace(get_actor_id=lambda: "this", was_current_actor_reconstructed=False)
    monkeypatch.setattr("ray.get_runtime_context", lambda: context)
    return context


def recognized(ids: list[str]) -> list[str]:
    return [member.id for member in early_among([Member(id, Silent()) for id in ids], 3)]


def test_early_citizens_are_recognized_however_many_were_launched_so_far() -> None:
    ids = early_ids("this", 3)
    assert len(set(ids)) == 3
    for launched in range(4):
        assert recognized([*ids[:launched], "other"]) == ids[:launched]


def test_citizens_from_an_earlier_launch_are_not_adopted() -> None:
    assert recognized(early_ids("earlier", 3)) == []


def test_a_restarted_coordinator_has_none(context: SimpleNamespace) -> None:
    context.was_current_actor_reconstructed = True
    assert recognized(early_ids("this", 3)) == []
