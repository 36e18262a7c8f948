"""States of durable actors keep the record of their migrations.

`actor-state-2` has a deployment and two states as release 0.8.0 stores them. Both accounts had 5
dollars. The program went to a release with `to_cents`, back, and forward again. "busy" was migrated
in the first of these, and the old code wrote both states in the second.

`actor-state-3` has a group of release 0.9.0, with an actor that has collections.

`actor-state-4` has a group of release 0.19.0, with actors that have out-of-band buffers.
"""

from __future__ import annotations

import pickle

import pytest

from paxos_ray import PaxosError, testing
from paxos_ray.durable.states.writers import Writers
from tests.released import models
from tests.released.groups import resume
from tests.released.shop import HERE


def test_only_the_state_without_the_migration_gets_it():
    stored = pickle.loads((HERE / "actor-state-2" / "accounts.pickle").read_bytes())
    found = {}
    for key, (state, generation) in stored["states"].items():
        packed, writers = Writers.split(state, generation)
        due = [migration.name for migration in writers.due(stored["deployment"])]
        found[key] = pickle.loads(packed)["balance"], due
    assert found == {"busy": (500, []), "idle": (5, ["to_cents"])}


def test_collections_are_read_and_changed(source_of):
    file = HERE / "actor-state-3" / "chats.pickle"
    with testing.island() as island:
        chat = resume(island, file, source_of(file).Chat)["ann"]
        chat.add("c")
        assert chat.read() == (["a", "b", "c"], [1], "Guest")
        # The class of this item was never deployed, so it has only the bytecode of Python 3.11.
        with pytest.raises(PaxosError, match=r"Guest\.greet"):
            chat.greet()


@pytest.mark.parametrize("library", ["builtins", "numpy"])
def test_buffers_are_read_and_changed(library):
    pytest.importorskip(library)
    expected = models.Model()
    expected.fill(library)
    with testing.island() as island:
        group = resume(island, models.FILE, models.Model)
        assert "size=70000" in repr(group.inspect("builtins").attributes)
        assert group[library].read() == expected.read()
        group[library].change()
        expected.change()
        island.kill_hosts()
        assert group[library].read() == expected.read()
