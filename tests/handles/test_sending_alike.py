"""Whether a replicated method can send a message is the same on every citizen."""

from types import SimpleNamespace

import pytest

from paxos_ray import (
    Context,
    InvalidArguments,
    Position,
    Queue,
    TooLarge,
    replicated,
    testing,
)
from paxos_ray.durable.handles import ActorMethod
from paxos_ray.machines.classes.running_method import RunningMethod
from paxos_ray.machines.context import within
from paxos_ray.transport.registry import _Unconnected
from paxos_ray.wire.signing import NO_SECRET

CLIENT = _Unconnected("island", NO_SECRET)
"""What a handle has in the process of a large object."""


@replicated(argument_bytes=5_000)
class Sink:
    def take(self, lines):
        pass


def send_in_method(method, *args) -> None:
    context = Context(Position(1, 1), 0)
    context.orders = SimpleNamespace(send=lambda *_: None)
    with RunningMethod("sender", "Sender.send"), within(context):
        method.send(*args)


def test_a_wrong_argument_raises_the_same_without_a_connection() -> None:
    with pytest.raises(InvalidArguments):
        send_in_method(Queue(CLIENT, "jobs").offer, object())


def test_values_count_towards_the_limit_even_if_they_are_shared() -> None:
    with testing.island() as island:
        take = island.deploy("sink", Sink).take
        with pytest.raises(TooLarge):
            send_in_method(take, ["x" * 1_000] * 10)
    with pytest.raises(TooLarge):
        send_in_method(ActorMethod(CLIENT, "sinks", "sann", "take"), ["x" * 1_000_000] * 10)
