"""States of durable actors keep the record of their migrations.

`actor-state-2` has a deployment and two states as release 0.8.0 stores them. Both accounts had 5
dollars. The program went to a release with `to_cents`, back, and forward again. "busy" was migrated
in the first of these, and the old code wrote both states in the second.

`actor-state-3` has a group of release 0.9.0, with an actor that has collections.
"""

from __future__ import annotations

import pickle

import pytest

from paxos_ray import testing
from paxos_ray.durable.states.writers import Writers
from paxos_ray.machines.classes.deployed_class import PYTHON
from tests.released.groups import adopt
from tests.released.shop import HERE


def test_only_the_state_without_the_migration_gets_it():
    stored = pickle.loads((HERE / "actor-state-2" / "accounts.pickle").read_bytes())
    found = {}
    for key, (state, generation) in stored["states"].items():
        packed, writers = Writers.split(state, generation)
        due = [migration.name for migration in writers.due(stored["deployment"])]
        found[key] = pickle.loads(packed)["balance"], due
    assert found == {"busy": (500, []), "idle": (5, ["to_cents"])}


@pytest.mark.skipif(PYTHON != "3.11", reason="its code was compiled by Python 3.11")
def test_collections_are_read_and_changed():
    stored = pickle.loads((HERE / "actor-state-3" / "chats.pickle").read_bytes())
    with testing.island() as island:
        chat = adopt(island, "chats", stored)["ann"]
        chat.do("self.lines.append(Line('c'))")
        assert chat.ask("[each.text for each in self.lines]") == ["a", "b", "c"]
        assert chat.ask("self.users[7], self.users['guest'].greet()") == ([1], "hello")
