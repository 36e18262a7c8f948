"""States of durable actors keep the record of their migrations.

`actor-state-2` has a deployment and two states as release 0.8.0 stores them. Both accounts had 5
dollars. The program went to a release with `to_cents`, back, and forward again. "busy" was migrated
in the first of these, and the old code wrote both states in the second.
"""

from __future__ import annotations

import pickle

from paxos_ray.durable.host.writers import Writers
from tests.released.shop import HERE


def test_only_the_state_without_the_migration_gets_it():
    stored = pickle.loads((HERE / "actor-state-2" / "accounts.pickle").read_bytes())
    found = {}
    for key, (state, generation) in stored["states"].items():
        packed, writers = Writers.split(state, generation)
        due = [migration.name for migration in writers.due(stored["deployment"])]
        found[key] = pickle.loads(packed)["balance"], due
    assert found == {"busy": (500, []), "idle": (5, ["to_cents"])}
