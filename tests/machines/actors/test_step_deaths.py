"""How the store counts the deaths of a detached step, on both sides of `Feature.STEP_DEATHS`."""

import pytest

from paxos_ray.machines.actors.schema.run_rows import RUNNING, RunRow
from paxos_ray.machines.actors.schema.step_rows import ASK, CLAIMED, DROP, AttemptView, StepOrder
from paxos_ray.machines.errors import UnknownMethod
from paxos_ray.machines.level import Feature
from paxos_ray.machines.operations import encode_clock
from tests.machines.actors.group import KEY, SLOT, WALL_MS, Store
from tests.machines.conftest import ScriptedLog
from tests.machines.shop import Shop


def store_at(level: int) -> Store:
    store = Store(Shop(ScriptedLog()), level)
    store.shop.log.append(encode_clock(WALL_MS, bytes(16)))
    store.fill()
    return store


def losses_after(store: Store, checkpoints: list[bytes]) -> list[int]:
    """Each attempt saves one of these checkpoints, as a process of release 0.12 does, and dies."""
    host, epoch = store.fetch("epoch", SLOT)
    losses = []
    for number, checkpoint in enumerate(checkpoints, 1):
        name = KEY, "id", "a", number
        orders = StepOrder(DROP, "a", number - 1), StepOrder(ASK, "a", number, b"", "train:0:1")
        run = RunRow(SLOT, KEY, "id", "add", RUNNING, orders=tuple(map(tuple, orders)))
        commit = host, [(SLOT, epoch, number + 1)], *[[]] * 7
        store.change("commit_with_items", commit, [], [run.plain()])
        store.change("claim_attempt", name, "process", "node", 7)
        store.change("report_attempt", name, "process", 1, [], checkpoint, b"")
        for _ in range(2):  # it can safely be repeated
            store.change("give_up_attempt", name, CLAIMED, b"killed")
        losses.append(AttemptView.parse(store.ask("attempt", name)).losses)
    return losses


@pytest.mark.parametrize(
    ("level", "losses"),
    [(Feature.STEP_DEATHS - 1, [1, 1, 2, 1]), (Feature.STEP_DEATHS, [1, 2, 3, 1])],
)
def test_only_a_changed_checkpoint_is_progress_from_its_level_on(level, losses) -> None:
    assert losses_after(store_at(level), [b"1", b"1", b"", b"2"]) == losses


def test_a_drain_needs_its_level() -> None:
    with pytest.raises(UnknownMethod):
        store_at(Feature.DRAINED_STEPS - 1).change("note_drain", (KEY, "id", "a", 1), "process")
