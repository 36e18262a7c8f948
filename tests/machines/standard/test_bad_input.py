"""Standard objects reject bad input, which then changes nothing."""

from typing import Any

import pytest

from paxos_ray.machines.errors import InvalidArguments, InvalidSnapshot, UnknownMethod, from_reply
from paxos_ray.machines.replica.kinds import STANDARD
from paxos_ray.machines.replica.replica import Replica
from paxos_ray.machines.replies import ERROR
from paxos_ray.machines.standard.base import Standard
from paxos_ray.machines.standard.map import Map
from paxos_ray.machines.values.digest import digest, same
from paxos_ray.machines.values.limits import MAX_BYTES, MAX_DEPTH, MAX_PARTS, is_plain
from tests.machines.standard.sample_calls import TWICE
from tests.machines.standard.twins import SESSIONS, Twins

TOKEN = [-1, True, None, "1", 1.0]
LEASE = [0, -1, True, 1.5, "1"]
NOT_TEXT = [None, 1, b"a", ("a",)]
NOT_PLAIN = [object(), {1: object()}, [int], 1j]


def nested(depth: int) -> Any:
    value: Any = 0
    for _ in range(depth):
        value = [value]
    return value


def shared(doublings: int) -> Any:
    value: Any = 0
    for _ in range(doublings):
        value = (value, value)
    return value


BAD: dict[str, dict[str, list[tuple[Any, ...]]]] = {
    "map": {
        "put": [
            (),
            ("a",),
            ("a", 1, None, False, 0),
            *((key, 1) for key in NOT_TEXT),
            *(("a", value) for value in NOT_PLAIN),
            ("a", nested(MAX_DEPTH + 1)),
            ("a", shared(40)),
            *(("a", 1, ttl) for ttl in LEASE),
            ("a", 1, None, 1),
        ],
        "put_if_absent": [("a",), (1, 1), ("a", 1, 0), ("a", 1, None, None)],
        "put_if_version": [("a", 1), ("a", -1, 1), ("a", None, 1), ("a", True, 1)],
        "compare_and_set": [("a", 1), ("a", object(), 1), ("a", 1, object()), (1, 1, 1)],
        "increment": [(), (1,), ("a", 1.0), ("a", True), ("a", "1")],
        "delete": [(), (1,), ("a", 0), ("a", True)],
        "delete_range": [(1,), ("a", 1), ("a", "b", "c")],
        "delete_prefix": [(), (None,)],
        "touch": [(), ("a", 0), (1, None)],
        "transaction": [
            (),
            ([],),
            (None, []),
            ([], [], {}),
            (["a"], []),
            ([("a", "value", "==")], []),
            ([(1, "value", "==", 1)], []),
            ([("a", "value", "<", 1)], []),
            ([("a", "value", "==", object())], []),
            ([("a", "exists", "==", 1)], []),
            ([("a", "exists", "<", True)], []),
            ([("a", "version", "==", "1")], []),
            ([("a", "version", "=", 1)], []),
            ([("a", "version", ["=="], 1)], []),
            ([("a", "owner", "==", None)], []),
            ([], ["put"]),
            ([], [()]),
            ([], [(1,)]),
            ([], [("put", "a")]),
            ([], [("transaction", [], [])]),
            ([], [("apply", "put")]),
            ([], [("put", "a", 1)], [("put", "a", object())]),
        ],
    },
    "lock": {
        "acquire": [*((lease,) for lease in LEASE), (None, 1), (None, True, object()), (1,) * 4],
        "share": [*((lease,) for lease in LEASE), (None, 1), (None, True, object()), (1,) * 4],
        **{key: [(), *((t,) for t in TOKEN), (1, 1)] for key in ("release", "cancel", "revoke")},
        "renew": [(), *((1, lease) for lease in LEASE), (-1, 1)],
        "keep_alive": [(1,), (1, None), *((1, lease) for lease in LEASE)],
    },
    "semaphore": {
        "acquire": [(0,), (True,), ("1",), (2,), (1, 0), (1, None, 1)],
        **{key: [(), *((t,) for t in TOKEN)] for key in ("release", "cancel", "revoke")},
        "renew": [(), *((1, lease) for lease in LEASE)],
        "keep_alive": [(1,), (1, None), *((1, lease) for lease in LEASE)],
        "configure": [(), (0,), (True,), (None,)],
        "resize": [(), (0,), (-1,), ("1",)],
    },
    "election": {
        "campaign": [(object(),), *((None, lease) for lease in LEASE)],
        **{key: [(), *((t,) for t in TOKEN)] for key in ("resign", "cancel")},
        "proclaim": [(1,), (1, object()), (-1, None)],
        "renew": [(), *((1, lease) for lease in LEASE)],
        "keep_alive": [(1,), (1, None), *((1, lease) for lease in LEASE)],
    },
    "barrier": {
        "arrive": [(), (0,), (True,), (None,), (1, 1), (1, True, object())],
        **{key: [(), *((t,) for t in TOKEN)] for key in ("leave", "cancel")},
        **{key: [(1,), (None,)] for key in ("hold", "lift")},
    },
    "queue": {
        "put": [(), (object(),), (1, 1.0), (1, True), (1, None), (1, 1, 1)],
        "take": [*((lease,) for lease in LEASE), (None, 1), (None, True, 1)],
        "claim": [*((lease,) for lease in LEASE), (None, 1), (None, True, 1)],
        **{key: [(), *((t,) for t in TOKEN)] for key in ("confirm", "confirm_offer", "remove")},
        "await_offer": [(), (0,), *((1, lease) for lease in LEASE)],
        "cancel_unless_id": [(), *((t,) for t in TOKEN), (1,)],
        "request_kept": [(), (object(),), *((1, 0, None, keep) for keep in LEASE)],
        **{key: [(), *((t,) for t in TOKEN)] for key in ("acknowledge", "release", "cancel")},
        "untake": [(), *((t,) for t in TOKEN)],
        "renew": [(), *((1, lease) for lease in LEASE)],
        "keep_alive": [(1,), (1, None), *((1, lease) for lease in LEASE)],
        "configure": [(), (0,), (True,), ("1",)],
        "resize": [(), (0,), (-1,)],
        "clear": [(1,)],
        "put_many": [(), (1,), ("ab",), ([object()],), ([], 1.0), ([], 0, -1), ([], 0, 1, 1)],
        "put_later": [(1,), (1, -1), (1, 1.5), (1, None), (object(), 1), (1, 1, 1.0)],
        "retry": [(), *((t,) for t in TOKEN), (1, -1), (1, None, 1.0), (1, None, None, object())],
        "limit_attempts": [(), (0,), (True,), ("1",)],
        **{key: [(-1,), (True,), ("1",), (1, 1)] for key in ("revive", "drop")},
        "bury": [(), *((t,) for t in TOKEN), (1, object())],
        "collect": [(), *((t,) for t in TOKEN), (1, 1)],
        "request": [(), (object(),), (1, 1.0), (1, 0, -1)],
        "answer": [(1,), (1, object()), (-1, None)],
    },
    "rate_limiter": {
        "acquire": [
            *((-1,), (True,), (1.0,), (6,), ({},), ({"": 1},), ({"other": 1},), ({1: 1},)),
            *((1, None), (1, True), (1, 7.0), (1, 1 << 64), (1, "", 1)),
        ],
        "await_offer": [(), (0,), (1, -1), (1, 1, None)],
        "estimate": [(), (-1, ""), (1, None)],
        **{key: [(), *((t,) for t in TOKEN)] for key in ("claim", "collect", "report", "cancel")},
        "pause": [(), (-1,), ("1",), (float("nan"),), (4e7,), (1, 1.0)],
        "resume": [(1.0,), (1, 1)],
        "settle": [
            *((None, 1), ((1, "", (), (2, 1)), 1), ((1, "", (("", -1),), (2, 1), 0), 1)),
            *(((1, "", (("", 2),), (2, 1), 0), used) for used in (-1, 1.0, {"other": 1})),
        ],
        **{
            key: [
                *((5,), (0, 1), (True, 1), (5, 0), (5, "1"), (5, True), (5, float("nan"))),
                *((5, 4e7), ({},), ({"": (1, 1)},), ({"a": 1},), ({"a": (1, 0)},)),
                ({"a": (1, 1)}, 1),
            ]
            for key in ("configure", "resize")
        },
    },
    "sequence": {
        "reserve": [(0,), (-1,), (True,), (1.0,), (1, 1)],
        "advance": [(), (-1,), (True,), (None,)],
    },
    "list": {
        **{end: [(), (object(),), (1, 1)] for end in ("append", "appendleft")},
        "extend": [(), (1,), ("ab",), ([object()],)],
        **{end: [(1,)] for end in ("pop", "popleft", "clear")},
        "set": [(1,), ("1", 1), (1.0, 1), (True, 1), (0, object())],
        "trim": [(), (None,), (1.0,), (0, 1.0), (0, 1, 1)],
    },
    "set": {
        **{one: [(), (object(),), (1, 1)] for one in ("add", "remove")},
        **{many: [(), (1,), ("ab",), ([object()],)] for many in ("add_many", "remove_many")},
        "clear": [(1,)],
    },
}
CASES = [
    (machine, method, arguments)
    for machine in STANDARD
    for method, many in BAD[machine.kind].items()
    for arguments in many
]


def filled(machine: type[Standard]) -> Twins:
    twins = Twins(machine)
    for call in TWICE[machine.kind]:
        context = twins._context(SESSIONS[0])
        twins.machine.apply(call[0], call[1:], context)
    return twins


def test_all_methods_are_in_the_table() -> None:
    assert {m.kind: set(m.changes) for m in STANDARD} == {k: set(BAD[k]) for k in BAD}


@pytest.mark.parametrize(("machine", "method", "arguments"), CASES)
def test_bad_arguments_change_nothing(
    machine: type[Standard], method: str, arguments: tuple[Any, ...]
) -> None:
    twins = filled(machine)
    before = digest(twins.machine.snapshot())
    context = twins._context(SESSIONS[0])
    with pytest.raises(InvalidArguments) as raised:
        twins.machine.apply(method, arguments, context)
    assert "0x" not in str(raised.value), "an address differs from process to process"
    assert digest(twins.machine.snapshot()) == before
    assert not context.events


@pytest.mark.parametrize("machine", STANDARD, ids=lambda machine: machine.kind)
def test_unknown_methods(machine: type[Standard]) -> None:
    twins = filled(machine)
    context = twins._context(SESSIONS[0])
    for method in ("", "apply", "snapshot", "load", "due", "_store", *machine.queries):
        with pytest.raises(UnknownMethod):
            twins.machine.apply(method, (), context)
    for method in ("", "apply", "snapshot", "load", "due", "_store", *machine.changes):
        if method not in machine.queries:
            with pytest.raises(UnknownMethod):
                twins.machine.query(method, ())
    for method in machine.queries:
        with pytest.raises(InvalidArguments):
            twins.machine.query(method, (object(),) * 5)


@pytest.mark.parametrize("machine", STANDARD, ids=lambda machine: machine.kind)
def test_a_malformed_snapshot_changes_nothing(machine: type[Standard]) -> None:
    twins = filled(machine)
    snapshot = twins.machine.snapshot()
    refused = 0
    for broken in broken_ones(snapshot):
        try:
            twins.machine.restore(broken)
        except InvalidSnapshot:
            refused += 1
            assert digest(twins.machine.snapshot()) == digest(snapshot)
        else:
            twins.machine.restore(snapshot)
    assert refused >= 5


def broken_ones(value: Any) -> Any:
    """Yield copies of the value in which one part is replaced by something else."""
    yield from (None, "x", -1, (), {}, [()])
    if isinstance(value, tuple | list):
        for place, each in enumerate(value):
            for other in broken_ones(each):
                yield type(value)((*value[:place], other, *value[place + 1 :]))
    elif isinstance(value, dict):
        for key, each in value.items():
            yield {other: part for other, part in value.items() if other != key}
            for other in broken_ones(each):
                yield {**value, key: other}


def test_values_are_the_same_only_with_their_types() -> None:
    assert same([1, {"a": (1.5, None)}], [1, {"a": (1.5, None)}])
    assert same(float("nan"), float("nan"))
    for one, other in ((1, True), (1, 1.0), ([1], (1,)), ([True], [1]), ({1: 2}, {1: 3}), (0, "0")):
        assert not same(one, other)
    twins = Twins(Map)
    context = twins._context(SESSIONS[0])
    twins.machine.apply("put", ("a", True), context)
    assert twins.machine.apply("compare_and_set", ("a", 1, 2), context) is False
    compare = [("a", "value", "==", 1)]
    assert twins.machine.apply("transaction", (compare, []), context) == (False, [])


def test_limits_of_depth_and_size() -> None:
    endless: list[Any] = []
    endless += [endless, endless]
    assert is_plain(nested(MAX_DEPTH))
    assert not is_plain(nested(MAX_DEPTH + 1))
    assert not is_plain(endless)
    assert is_plain(shared(15))
    assert not is_plain(shared(45))
    assert not is_plain([0] * MAX_PARTS)
    assert is_plain([0] * (MAX_PARTS - 1))
    assert is_plain([nested(MAX_DEPTH - 1), (nested(MAX_DEPTH - 1),)[0]])
    deep = nested(MAX_DEPTH - 1)
    assert not is_plain([deep, [deep]])  # too deep at the second reference


LONG = [
    ("x" * 100_000,) * 2_000,
    [b"x" * 100_000] * 2_000,
    [{"a": bytearray(100_000)}] * 2_000,
    [1 << 800_000] * 2_000,
    {n: "x" * 100_000 for n in range(2_000)},
]


@pytest.mark.parametrize("value", LONG)
def test_a_small_body_cannot_expand_to_a_large_value(value: Any) -> None:
    """Each citizen would need memory for all of it when it compares or digests the value."""
    assert is_plain("x" * (MAX_BYTES + 1))
    assert is_plain(["x" * (MAX_BYTES // 2)] * 2)
    assert not is_plain(value)
    twins = Twins(Map)
    context = twins._context(SESSIONS[0])
    for method, arguments in (
        ("put", ("a", value)),
        ("compare_and_set", ("a", value, 1)),
        ("transaction", ([("a", "value", "==", value)], [])),
    ):
        with pytest.raises(InvalidArguments):
            twins.machine.apply(method, arguments, context)


def test_a_transaction_cannot_expand_to_more_than_one_value_may() -> None:
    """Even if the calls and comparisons share their values."""
    call = ("put", "a", list(range(1_000)))
    Map.plan([], [call] * 900)
    half = ("put", "a", ["x" * (MAX_BYTES // 2)])
    Map.plan([], [half], [])
    for arguments in (
        ([], [call] * 1_000, []),
        ([], [call] * 500, [call] * 500),
        ([("a", "value", "==", call)] * 500, [call] * 500),
        ([], [half, half, half], []),
    ):
        with pytest.raises(InvalidArguments, match="taken together"):
            Map.plan(*arguments)
    Map.plan([("a", "value", "==", nested(MAX_DEPTH))], [("put", "a", nested(MAX_DEPTH))])


HUGE = 10**5_000  # by default, Python refuses to convert it to decimal text


@pytest.mark.parametrize(
    "method",
    [
        "semaphore.configure",
        "semaphore.acquire",
        "semaphore.release",
        "lock.release",
        "queue.configure",
        "queue.acknowledge",
        "barrier.arrive",
        "barrier.cancel",
        "barrier.leave",
        "election.resign",
    ],
)
def test_an_error_message_does_not_depend_on_the_process(log: Any, method: str) -> None:
    session = log.open()
    first = [("s", "semaphore.configure", (1,)), ("q", "queue.configure", (1,))]
    first += [("b", "barrier.arrive", (2,))]
    replies = log.batch(session, 1, first)
    assert not any(reply.status == ERROR for reply in replies)
    (reply,) = log.batch(session, 4, [(method[0], method, (HUGE,))])
    assert reply.status == ERROR
    assert reply.value[0] in ("NotHeld", "ConfiguredOtherwise", "InvalidArguments")
    assert len(reply.value[1]) < 200


def test_an_error_reaches_the_caller_by_its_name(log: Any) -> None:
    session = log.open()
    replies = log.batch(
        session,
        1,
        [
            ("", "create", ("l", "lock")),
            ("l", "release", (1,)),
            ("", "create", ("q", "queue")),
            ("q", "configure", (1,)),
            ("q", "put", ("x",)),
            ("q", "put", ("y",)),
            ("q", "configure", (2,)),
            ("", "create", ("m", "map")),
            ("m", "put", ("a", "x")),
            ("m", "increment", ("a",)),
        ],
    )
    errors = [type(from_reply(r.value)).__name__ for r in replies if r.status is ERROR]
    assert errors == ["NotHeld", "QueueFull", "ConfiguredOtherwise", "WrongValue"]
    other = Replica()
    other.restore(log.replica.snapshot())
    assert other.digest() == log.replica.digest()
