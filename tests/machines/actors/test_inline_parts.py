"""A run whose parts are stored in its record behaves as one whose parts have rows of their own."""

import pickle
from contextlib import suppress
from random import Random

import pytest

from paxos_ray.machines.actors.runs import expiry
from paxos_ray.machines.actors.schema.run_rows import SIGNAL_RUN, STATES, RunRecord, RunRow
from paxos_ray.machines.errors import WrongRunState
from paxos_ray.machines.level import LEVEL, Feature
from paxos_ray.machines.operations import SEED_BYTES, encode_clock
from paxos_ray.machines.replica.replica import Replica
from tests.machines.actors.group import KEY, NAME, SLOT, WALL_MS, Store
from tests.machines.shop import Shop

CODE = {"class": "Cart", "methods": {"add": ""}, "max_waiting": 1_000, "workflows": ["add"]}
OPEN_ROWS = "running", "waiting", "continued", "note", "completed", "cancelled", "failed"


class Runs(Store):
    def __init__(self, log, keep_s):
        super().__init__(Shop(log))
        log.append(encode_clock(WALL_MS, bytes(SEED_BYTES)))
        self.change("deploy", "h", 0, {**CODE, "keep_runs_s": keep_s}, 1)
        self.join("h-1")
        self.commits = 0

    def add_row(self, id, state, entries=(b"entry",), output=()):
        self.commits += 1
        row = RunRow(SLOT, KEY, id, "add", state, entries=entries, output=output)
        commit = "h-1", [(SLOT, 1, self.commits)], *[[]] * 7
        assert self.change("commit_with_items", commit, [], [row.plain()])[0] == [SLOT]

    def states(self):
        runs = map(RunRecord._make, self.ask("runs", list(STATES), 1_000, 100))
        return {run.id: run.state for run in runs}

    def act(self, random):
        id = random.choice("abc")
        state = self.states().get(id, "queued")
        entries = tuple(map(random.randbytes, random.choices((0, 20, 300, 990), k=2)))
        if state == "queued":
            self.add_row(id, "running", entries)
            if random.random() < 0.3:
                self.change("pin_run", KEY, id)
        elif state in ("running", "waiting"):
            self.add_row(id, random.choice(OPEN_ROWS), entries, entries[: random.randrange(2)])
        elif random.random() < 0.2:
            self.add_row(id, "note", entries)
        else:
            signal = "notify_run", SIGNAL_RUN, b"late", True
            method, *more = random.choice((signal, ["retry_run"], ["retry_run"], ["delete_run"]))
            with suppress(WrongRunState):
                self.change(method, KEY, id, *more)
        self.wait(100)

    def answers(self):
        pages = [
            self.ask("run_page", KEY, id, is_output, start)
            for id in self.states()
            for is_output, start in ((False, 0), (False, 3), (True, 0))
        ]
        listed = self.ask("runs_with_versions", list(STATES), 1_000, 100)
        return pages, listed, self.ask("summary").get("versions")


@pytest.mark.parametrize("seed", range(4))
def test_all_results_are_the_same_wherever_the_parts_are_stored(log, monkeypatch, seed):
    def history(upgrade_at):
        runs = Runs(type(log)(), keep_s=1)
        random = Random(seed)
        for step in range(100):
            monkeypatch.setattr(Feature, "INLINE_PARTS", LEVEL + (step < upgrade_at))
            runs.act(random)
            yield runs.answers()
        for id, state in runs.states().items():
            if state not in ("completed", "cancelled", "failed"):
                runs.add_row(id, "cancelled")
            runs.change("delete_run", KEY, id)
        store = runs.shop.replica._objects.messages.stores[NAME]
        for (slot, number), _ in list(store._tables.mail.items()):  # no host handles them here
            store._mail.remove(slot, number)
        assert store._tables.size_bytes == 0

    assert list(history(upgrade_at=5 * seed)) == list(history(upgrade_at=100))


def test_a_lowered_time_counts_the_downtime_since_the_end_of_a_run(log, monkeypatch):
    monkeypatch.setattr(expiry, "SWEPT_PER_ENTRY", 1)
    runs = Runs(log, keep_s=1_000)
    for id in "abcde":
        runs.add_row(id, "completed")
    log.append(encode_clock(WALL_MS + 500_000, bytes(SEED_BYTES)))
    runs.add_row("recent", "completed")
    runs.change("deploy", "h", 1, {**CODE, "keep_runs_s": 100}, 1)
    runs.change("join", "h-2", 2, "node", 1)
    runs.move_slots()
    restored = Replica()
    restored.restore(pickle.loads(pickle.dumps(runs.shop.replica.snapshot())))
    assert restored.digest() == runs.shop.replica.digest()
    for _ in range(6):
        runs.wait(1)
    assert list(runs.states()) == ["recent"]
    assert runs.shop.replica.due() > log.stamp
