"""Rule "checked states": a host that was told a wrong state overwrites nothing."""

import pytest

from paxos_ray import testing
from paxos_ray.machines.actors.turns.states import ActorStates


class Account:
    balance = 0

    def deposit(self, amount):
        self.balance += amount
        return self.balance


@pytest.mark.parametrize("is_hidden", [True, False])
def test_a_call_on_a_misread_state_runs_again(monkeypatch, is_hidden):
    get = ActorStates.get
    answers = []

    def misread(states, key):
        answers.append(get(states, key))
        if len(answers) == 3:
            return None if is_hidden else answers[1]
        return answers[-1]

    monkeypatch.setattr(ActorStates, "get", misread)
    with testing.island() as island:
        account = island.actors("accounts", Account, hosts=1)["ann"]
        for amount in (100, 900):
            account.deposit(amount)
            island.kill_hosts()
        assert account.deposit(5) == 1_005
    assert len(answers) == 4
