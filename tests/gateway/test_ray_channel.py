"""A gateway passes each call that it forwards to the right process, with its own arguments."""

import asyncio
from functools import partial
from types import SimpleNamespace

import pytest

from paxos_ray.client.event_loop import set_outcome
from paxos_ray.embedding.command_calls import Request
from paxos_ray.gateway.ray_channel import RayChannel
from paxos_ray.local.server import CompletedCall
from paxos_ray.wire import calls
from paxos_ray.wire.calls import METHODS, Call, Receiver
from paxos_ray.wire.requests import ReadLimits, ReportActivity
from paxos_ray.wire.signing import NO_SECRET
from tests.support.soon import SOON_S

CONTENT = SimpleNamespace(verify_s=0.0)


def process(*address):
    """Return a process that responds with its address and the call that it received."""
    return SimpleNamespace(
        ask=lambda method, arguments, done: done((*address, method, arguments), None)
    )


class EchoLink:
    """A link whose processes respond with what they were asked."""

    credentials = NO_SECRET
    relay = process("relay")

    def __init__(self):
        self.supervisions = []
        self.hosts = SimpleNamespace(
            ask=lambda host, *call: process("host", host).ask(*call),
            supervise=lambda: self.supervisions.append(True),
        )
        self.value_stores = SimpleNamespace(
            voters=lambda _: (("a", "b"), ("a",)),
            has=lambda *arguments: CompletedCall(("has", *arguments)),
            read=lambda *arguments: CompletedCall(("read", *arguments)),
            keep=lambda ids, *arguments: {id: CompletedCall(arguments) for id in ids},
        )

    def citizen(self, id):
        return process("citizen", id)

    def citizens(self):
        return "a", "b", "c"

    def roster(self):
        return [7, ("c",)]

    def query(self, query):
        return CompletedCall(("coordinator", query))


def forward(call, target=None, link=None):
    async def send():
        response = asyncio.get_running_loop().create_future()
        RayChannel(link or EchoLink()).send(
            Request.of(call, target), partial(set_outcome, response)
        )
        return await asyncio.wait_for(response, SOON_S)

    return asyncio.run(send())


def forwarded_to(receiver):
    """Parametrize a test with a call to each of the receiver's forwarded methods."""
    names = [
        n for n, method in METHODS.items() if method.is_forwarded and method.receiver is receiver
    ]
    return pytest.mark.parametrize("call", [Call(name, (b"x", 0.0)) for name in names], ids=names)


@forwarded_to(Receiver.RELAY)
def test_a_call_to_the_relay(call):
    assert forward(call) == ("relay", *call)


@forwarded_to(Receiver.COORDINATOR)
def test_a_call_to_the_coordinator(call):
    assert forward(call) == ("coordinator", call)


@forwarded_to(Receiver.CITIZEN)
def test_a_call_to_a_citizen(call):
    assert forward(call, "b") == ("citizen", "b", *call)


@forwarded_to(Receiver.HOST)
def test_a_call_to_a_host(call):
    assert forward(call, "h") == ("host", "h", *call)


@forwarded_to(Receiver.OWNER)
def test_only_supervise_needs_more_than_a_response_on_ray(call):
    link = EchoLink()
    assert forward(call, link=link) is None
    assert link.supervisions == [True] * (call.method == "supervise")


@forwarded_to(Receiver.GATEWAY)
def test_a_list_of_citizens(call):
    lists = {"roster": (7, ("c",)), "citizens": ("a", "b", "c"), "voters": (("a", "b"), ("a",))}
    assert forward(Call(call.method, ())) == lists[call.method]


def test_calls_to_the_value_stores():
    assert forward(calls.has_value(CONTENT), "b") == ("has", "b", CONTENT)
    assert forward(calls.read_piece(CONTENT, 3), "b") == ("read", "b", CONTENT, 3)
    kept = forward(calls.keep_piece_on(("a", "b"), CONTENT, 3, b"piece"))
    assert kept == dict.fromkeys("ab", ((CONTENT, 3, b"piece"), None))


def test_a_request_goes_to_its_host_or_else_to_the_coordinator():
    assert forward(calls.request(*ReadLimits().plain())) == ("coordinator", ReadLimits())
    call = calls.request(*ReportActivity().plain())
    assert forward(call, "h") == ("host", "h", *call)
