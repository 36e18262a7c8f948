"""A leader whose disk has lost a write, so that it has a valid but old row."""

import gc

import pytest
import ray

from paxos_ray import launch
from paxos_ray.machines.actors.tables import Tables
from paxos_ray.transport.ray_calls import actors_of
from tests.support.soon import await_status, until


@pytest.mark.slow
@pytest.mark.usefixtures("cluster")
@pytest.mark.may_log("replicas of .* disagree")
def test_the_others_keep_their_state_and_the_leader_is_replaced_immediately(name):
    class Account:
        balance = 0

        def deposit(self, amount):
            self.balance += amount
            return self.balance

    def keep_a_deleted_account(_citizen):
        for tables in gc.get_objects():
            if type(tables) is Tables and tables.states:
                tables.states.put("sbob", tables.states["sann"])

    island = launch(name, audit_s=3_600)
    accounts = island.actors("accounts", Account, hosts=1)
    accounts["ann"].deposit(1_000)
    damaged = island.government().leader
    (leader,) = [actor for each, actor in actors_of(name).items() if each.endswith(damaged)]
    ray.get(leader.__ray_call__.remote(keep_a_deleted_account))

    accounts["bob"].deposit(0)
    blame = f"'accounts' on {damaged} is damaged"
    status = await_status(island, lambda status: blame in str(status.alarms))
    assert "deterministic" not in str(status.alarms)
    until(lambda: island.government().leader != damaged)
    assert [accounts[key].deposit(5) for key in ("ann", "bob")] == [1_005, 5]
    island.shutdown()
