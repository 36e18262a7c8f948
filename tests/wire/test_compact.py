"""Messages in the compact form are read as they were written, and unusual ones have another."""

from typing import Any

import pytest

from paxos_ray.core import Entry, Position, messages
from paxos_ray.core.messages import Denied
from paxos_ray.core.position import Ballot
from paxos_ray.wire.codec import VERSION, seal, unseal
from paxos_ray.wire.errors import WrongSecret
from paxos_ray.wire.messages import Bundle, CallResult, ClientAnswer, RelayedCall, TurnResult
from tests.released.message_parts import BALLOT, ENTRY, GOVERNMENT, HEAD, MINIMUM, REPORT, TOP

TURN = TurnResult(
    (CallResult(1, "done", b"answer"),), 7, None, 250, False, None, TOP, None, "republic"
)
COMPACT: list[Any] = [
    messages.Write(*HEAD, (ENTRY, Entry(Position(7, 2), TOP, 1000, b""))),
    messages.Synchronize(*(*HEAD[:8], (ENTRY,), None, BALLOT, False)),
    messages.Received(TOP, REPORT),
    messages.Received(TOP, messages.Report(7, MINIMUM, (), (), ())),
    TURN,
    TURN._replace(top=None, results=(), bundle=Bundle("key", (("b", b"request"), ("c", b"")))),
    ClientAnswer(TOP, b"replies", 4),
    [RelayedCall(1, "write", b"body", VERSION), RelayedCall(2, "emigrate", "b")],
    b"bytes",
    ("owner", 7, None, True, 2**70, {"b": b"reply", "c": None}),
]
OTHERS: list[Any] = [
    messages.Synchronize(*(*HEAD[:8], (ENTRY,), GOVERNMENT, None, True)),
    messages.Write(*HEAD, (Entry(Position(8, 0), TOP, 1000, GOVERNMENT),)),
    messages.Refused(Ballot(9, "c"), TOP, REPORT),
    TURN._replace(government=GOVERNMENT),
    TURN._replace(disk_full=True),
    TURN._replace(needs_audit=True),
    TURN._replace(results=(CallResult(1, "refused", WrongSecret("no")),)),
    [RelayedCall(1, "embark", GOVERNMENT.citizens["a"])],
    [1],
    (TOP, 7),
    ({"b": TOP},),
]


@pytest.mark.parametrize("message", COMPACT, ids=lambda message: type(message).__name__)
def test_a_compact_message_is_read_as_it_was_written(message: Any) -> None:
    assert seal(message, version=VERSION)[1] == VERSION | 0x80
    read = unseal(seal(message, version=VERSION))
    assert read == message
    assert _types(read) == _types(message), "a plain tuple equals a position"


@pytest.mark.parametrize("message", OTHERS, ids=lambda message: type(message).__name__)
def test_an_unusual_message_has_the_common_form(message: Any) -> None:
    assert seal(message, version=VERSION)[1] == VERSION
    assert repr(unseal(seal(message, version=VERSION))) == repr(message)


def test_a_malformed_compact_message_is_denied() -> None:
    whole = seal(TURN, version=VERSION)
    for cut in range(2, len(whole)):
        assert unseal(whole[:cut]) == Denied("malformed")


def _types(value: Any) -> Any:
    """The type of a value, and of everything in it."""
    if isinstance(value, tuple | list):
        return type(value), [_types(each) for each in value]
    fields = getattr(type(value), "__dataclass_fields__", ())
    return type(value), [_types(getattr(value, name)) for name in fields]
