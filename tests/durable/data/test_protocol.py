"""What callers and hosts send has names in the code, and is sent as it was in release 0.7."""

import pickle

import pytest

from paxos_ray.durable.data.protocol import (
    ActorName,
    Awaited,
    CallReply,
    HostResponse,
    Keyed,
    Origin,
    Request,
    SlotCalls,
    WireCall,
)
from paxos_ray.machines.actors.store import ActorStore

KEYED = Keyed("order 7", 60_000, b"digest")
ORIGIN = Origin("carts", "sbob", "turn")
CALLS = [
    WireCall(4, "sann", "add", b"arguments", 1, None, None),
    WireCall(5, "sann", "add", b"", 0, KEYED, ORIGIN),
]
SENT_CALLS = [
    (4, "sann", "add", b"arguments", 1, None, None),
    (5, "sann", "add", b"", 0, ("order 7", 60_000, b"digest"), ("carts", "sbob", "turn")),
]


@pytest.mark.parametrize(
    ("named", "sent"),
    [
        (Request("c", [SlotCalls(9, 3, 2, CALLS)]), ("c", [(9, 3, 2, SENT_CALLS)])),
        (HostResponse(1, [CallReply(9, 4, b"x")], [8], False), (1, [(9, 4, b"x")], [8], False)),
        (Awaited("turn", [ActorName("carts", "sann")]), ("turn", [("carts", "sann")])),
    ],
)
def test_only_plain_tuples_are_sent(named, sent) -> None:
    assert named.plain() == sent
    assert b"paxos_ray" not in pickle.dumps(named.plain())
    assert repr(type(named).parse(sent)) == repr(named)


def test_the_rows_of_a_commit_keep_their_types() -> None:
    """They are taken from annotations, but decide which entries of a log are rejected."""
    kinds = ActorStore.changes["commit"].parameters
    assert {name: kind.description for name, kind in kinds.items()} == {
        "host": "text",
        "slots": "a list, each (int, int, int)",
        "states": "a list, each (int, str, bytes, int, bytes)",
        "replies": "a list of replies",
        "handled": "a list, each (int, int, int, str)",
        "timers": "a list, each (int, str, int, int, int, int, str, str, bytes)",
        "messages": "a list of messages",
        "starts": "a list, each (int, str, int)",
        "results": "a list, each (int, str, int, bytes, bytes)",
    }
