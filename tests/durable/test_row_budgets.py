"""The rows that a one-step run leaves in a state file, and the keys that a citizen looks up for it.
Raising a budget takes a reason in the commit."""

import paxos_ray
from paxos_ray import testing
from paxos_ray.machines.replica.replica import Replica
from paxos_ray.machines.stored import rows
from paxos_ray.machines.stored.tables import StoredTables
from tests.simulator.world.state_file import SimulatedStateFile
from tests.support.soon import SOON_S

RUNS = 40
DAY_MS = 86_400_000

RUN_BUDGET = {"rows": 5, "look-ups": 2}
EXPIRY_BUDGET = {"rows": -4, "look-ups": 6}  # the actor stays


class Job:
    @paxos_ray.workflow
    async def job(self):
        return await paxos_ray.step(abs, -1)

    @paxos_ray.workflow
    async def wait(self):
        await paxos_ray.context().receive("never")


def test_a_short_run_and_its_expiry_keep_their_budgets(monkeypatch):
    monkeypatch.setattr(rows, "_FEW_KEYS", 4)  # so that a few runs count as many
    entries = []
    apply = Replica.apply
    monkeypatch.setattr(Replica, "apply", lambda *both: entries.append(both[1]) or apply(*both))
    file = SimulatedStateFile()
    tables = StoredTables(file, cache_bytes=1 << 20)
    follower = Replica(stored=tables)

    def cost_of_each(runs):
        rows_before = len(file.rows)
        file.rows_read = 0
        while entries:
            apply(follower, entries.pop(0))
        checkpoint, _ = follower.checkpoint()
        tables.write(checkpoint, [])
        tables.finish(checkpoint)
        counts = {"rows": len(file.rows) - rows_before, "look-ups": file.rows_read}
        return {name: round(count / runs) for name, count in counts.items()}

    def run(keys):
        for each in [jobs[key].job.start() for key in keys]:
            each.result(SOON_S)
        return cost_of_each(len(keys))

    with testing.island() as island:
        jobs = island.actors("jobs", Job, hosts=1)
        jobs["open"].wait.start()  # so that the tables of open runs have rows in the file
        run(range(RUNS))
        assert run(range(RUNS, 2 * RUNS)) == RUN_BUDGET
        island.advance(2 * DAY_MS)
        assert cost_of_each(2 * RUNS) == EXPIRY_BUDGET
