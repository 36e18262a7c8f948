"""A gateway chooses one relay for all its clients."""

import asyncio

import pytest

from paxos_ray import NoQuorum
from paxos_ray.client.interfaces import ConnectionLost, ProcessLost
from paxos_ray.gateway.ray_channel import RelayCalls


class Relay:
    def __init__(self):
        self.pending = []

    def ask(self, method, arguments, done):
        self.pending.append(done)


class SwitchingLink:
    def __init__(self):
        self.relay = Relay()

    def fail_over(self, silent_s, lost):
        self.relay = Relay()
        return True


@pytest.mark.parametrize(("error", "told"), [(NoQuorum, NoQuorum), (ProcessLost, ConnectionLost)])
def test_all_clients_learn_that_there_is_no_quorum(error, told):
    """Otherwise, they would resend immediately, and wait instead of raising."""
    errors = {}

    async def fail_calls():
        link = SwitchingLink()
        calls = RelayCalls(link, print)
        for client in range(3):
            calls.ask("write", (b"",), lambda _, error, id=client: errors.update({id: type(error)}))
        for done in link.relay.pending:
            done(None, error("the relay cannot serve"))

    asyncio.run(fail_calls())
    assert errors == {0: error, 1: told, 2: told}
