"""Objects of users' classes: calls, errors, undoing, snapshots."""

import pickle
import random
from typing import Any

import cloudpickle
import pytest

from paxos_ray.core.position import Position
from paxos_ray.machines.classes import checkpoints
from paxos_ray.machines.classes.checkpoints import ObjectState
from paxos_ray.machines.classes.deployed_class import pack_for_deployment
from paxos_ray.machines.classes.results import value_of
from paxos_ray.machines.context import Event
from paxos_ray.machines.errors import (
    AlreadyDeployed,
    CannotSnapshot,
    InvalidArguments,
    InvalidClass,
    InvalidSnapshot,
    MachineError,
    NoContext,
    OperationFailed,
    QueryWrites,
    RemoteTraceback,
    TooLarge,
    UnknownMethod,
    UnknownObject,
    WrongKind,
)
from paxos_ray.machines.operations import encode_batch
from paxos_ray.machines.replica.log_entries import read_entry
from paxos_ray.machines.replica.replica import Replica
from paxos_ray.machines.replies import ERROR, OK, RAISED, RESULT, encode_replies
from paxos_ray.machines.user_code.by_value import pack
from tests.machines.shop import Shop, Stray
from tests.machines.users import (
    Careful,
    Cellar,
    Diary,
    Inventory,
    Item,
    Mute,
    OutOfStock,
    Quits,
    Silence,
    Telltale,
    Unfriendly,
)


@pytest.fixture
def shop(log: Any) -> Shop:
    return Shop(log)


def test_an_object_is_deployed_called_asked_and_retired(shop: Shop) -> None:
    assert shop.deploy(Inventory, "a", each=3) is True
    assert shop.replica.objects() == {"x": "object"}
    assert shop.call("add", "a", n=2) == 5
    assert shop.call("reserve", "a", 4) == Item("a", 1)
    assert type(shop.call("reserve", "a", 1)) is Item
    assert shop.ask("left", "a") == 0
    assert shop.replica.query("", "objects") == [("x", "object", "Inventory")]
    description = shop.replica.query("", "describe", ("x",))
    assert description["class"] == "Inventory"
    assert description["methods"]["left"] is True
    assert description["methods"]["reserve"] is False
    assert "__init__" not in description["methods"]
    shop.send(("", "retire", ("x",)))
    assert shop.replica.objects() == {}
    with pytest.raises(UnknownObject):
        shop.call("add", "a")
    with pytest.raises(UnknownObject):
        shop.ask("left", "a")
    assert shop.replica.objects() == {}


def test_deploying_again_has_no_effect_and_another_class_is_rejected(shop: Shop) -> None:
    assert shop.deploy(Inventory, "a") is True
    shop.call("add", "a", 5)
    before = shop.replica.digests()["x"]
    assert shop.deploy(Inventory) is False
    with pytest.raises(AlreadyDeployed, match=r"its class is Inventory, not Diary\. "):
        shop.deploy(Diary)
    shop.send(("sold", "increment", (1,)))
    with pytest.raises(WrongKind, match="'sold' is a counter"):
        shop.deploy(Inventory, name="sold")
    with pytest.raises(WrongKind, match="object of the class Inventory"):
        value_of(shop.send(("x", "increment", (1,)))[0])
    assert shop.replica.digests()["x"] == before
    assert value_of(shop.send(("", "create", ("sold", "counter")))[0]) is False
    assert value_of(shop.send(("", "create", ("more", "counter")))[0]) is True
    with pytest.raises(WrongKind):
        value_of(shop.send(("", "create", ("x", "counter")))[0])


def test_an_exception_is_raised_at_the_caller_and_undone(shop: Shop) -> None:
    shop.deploy(Inventory, "a", each=1)
    before = shop.replica.digests()["x"]
    with pytest.raises(OutOfStock, match="1 a left, 2 wanted") as caught:
        shop.call("reserve", "a", 2)
    assert isinstance(caught.value.__cause__, RemoteTraceback)
    trace = str(caught.value.__cause__)
    assert "in reserve" in trace
    assert "runners.py" not in trace
    assert shop.replica.digests()["x"] == before
    assert shop.ask("left", "a") == 1
    with pytest.raises(KeyError):
        shop.call("reserve", "b", 1)
    with pytest.raises(TypeError, match="argument"):
        shop.call("reserve")
    assert shop.replica.digests()["x"] == before
    assert shop.call("reserve", "a", 1) == Item("a", 0)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("method", "error", "message"),
    [
        ("lock", CannotSnapshot, "the state of 'x' could not be pickled: TypeError"),
        (
            "remember",
            CannotSnapshot,
            "the state of 'x' could be pickled, but not unpickled",
        ),
        ("devour", MemoryError, "^$"),
        ("give_lock", OperationFailed, "the result could not be pickled"),
        ("unfriendly", OperationFailed, "^1 and 2$"),
        ("unfriendly", Unfriendly, "^1 and 2$"),
        ("leave", OperationFailed, "SystemExit: 3"),
        ("interrupt", OperationFailed, "KeyboardInterrupt"),
        ("deeper", RecursionError, "recursion"),
        ("nothing_of_that_name", UnknownMethod, "has no public method 'nothing_of_that_name'"),
        ("_private", UnknownMethod, "no public method"),
        ("left", UnknownMethod, "is a query"),
    ],
)
@pytest.mark.parametrize("large", [False, True])
def test_an_error_is_reported_and_changes_nothing(
    shop: Shop, method: str, error: type[Exception], message: str, large: bool
) -> None:
    shop.deploy(Inventory, "a", each=1)
    if large:
        shop.call("fill", 20_000)
        if error is CannotSnapshot:
            return  # a large state is only checked when it is pickled, see below
    before = shop.replica.digests()["x"]
    with pytest.raises(error, match=message):
        shop.call(method)
    assert shop.replica.digests()["x"] == before
    shop.twin()


def test_a_query_that_needs_too_much_memory_fails(shop: Shop) -> None:
    shop.deploy(Inventory, "a", each=1)
    with pytest.raises(MemoryError):
        shop.ask("too_much")
    assert shop.ask("left", "a") == 1


def test_a_class_that_was_sent_with_a_call_is_part_of_the_snapshot(
    shop: Shop,
) -> None:
    shop.deploy(Inventory, "a", each=1)
    for sku in ("b", "c"):
        shop.call("put", Stray(sku))
    twin = shop.twin()
    assert value_of(twin.ask("x", "left", (pack((("c",), {})),))) == 7
    shop.call("put", Stray("d"))
    twin.apply(shop.log.entries[-1])
    assert twin.digest() == shop.replica.digest()
    again = Replica()
    again.restore(pickle.loads(pickle.dumps(twin.snapshot())))
    assert again.digest() == twin.digest()


@pytest.mark.may_log("'x' is broken")
def test_an_object_that_cannot_be_undone_is_broken_and_harms_no_other(
    shop: Shop, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    shop.deploy(Inventory, "a", each=1)

    def loaded(*_: Any) -> Any:
        raise ZeroDivisionError("in a __setstate__")

    reserve = ("x", "reserve", (pack((("a", 2), {})),))
    with monkeypatch.context() as patched:
        patched.setattr(ObjectState, "load", loaded)
        replies = shop.send(("sold", "increment", (1,)), reserve, ("sold", "increment", (1,)))
    assert [reply.status for reply in replies] == [OK, RAISED, OK]
    assert "'x' is broken" in caplog.text
    for method in ("add", "reserve"):
        with pytest.raises(CannotSnapshot, match="retire the object, and deploy it anew"):
            shop.call(method, "a", 1)
    with pytest.raises(CannotSnapshot, match="'x'"):
        shop.ask("left", "a")
    twin = shop.twin()
    assert twin.query("sold", "value") == 2
    shop.send(("", "retire", ("x",)))
    shop.deploy(Inventory, "a", each=3)
    assert shop.ask("left", "a") == 3


@pytest.mark.may_log("no new checkpoint of 'x'")
def test_a_large_state_that_cannot_be_pickled_is_logged(
    shop: Shop, caplog: pytest.LogCaptureFixture
) -> None:
    shop.deploy(Inventory, "a", each=1)
    shop.call("fill", 20_000)
    shop.call("lock")
    deployed = shop.replica.deployed("x")
    with pytest.raises(CannotSnapshot):
        deployed.pack_state()
    deployed.renew()
    assert "no new checkpoint of 'x' can be made" in caplog.text
    twin = shop.twin()  # the earlier checkpoint and journal still work
    assert value_of(twin.ask("x", "left", (pack((("a",), {})),))) == 1


def test_bad_calls_are_rejected(shop: Shop) -> None:
    shop.deploy(Inventory, "a")
    before = shop.replica.digests()["x"]
    for payload in (b"", b"junk", pickle.dumps(7), pickle.dumps((1, 2, 3))):
        with pytest.raises(InvalidArguments, match="cannot be read"):
            value_of(shop.send(("x", "add", (payload,)))[0])
        with pytest.raises(InvalidArguments, match="cannot be read"):
            value_of(shop.replica.ask("x", "left", (payload,)))
    with pytest.raises(UnknownMethod, match="is not a query"):
        shop.ask("add", "a")
    for operation in (
        ("", "deploy", ("y",)),
        ("", "deploy", ("y", "print", b"junk", b"")),
        ("", "deploy", ("", *pack_for_deployment(Inventory), pack(((), {})))),
        ("", "deploy", ("y", "print", cloudpickle.dumps(Item), pack(((), {})))),
        ("", "create", ("y", "piano")),
        ("", "retire", ("y",)),
        ("", "destroy", ()),
        ("", "increment", (1,)),
    ):
        (reply,) = shop.send(operation)
        assert reply.status is ERROR, operation
        with pytest.raises(MachineError):
            value_of(reply)
    assert shop.replica.digests()["x"] == before
    assert shop.replica.objects() == {"x": "object"}
    with pytest.raises(TypeError):
        shop.deploy(Inventory, name="y", piano=1)
    assert shop.replica.objects() == {"x": "object"}


def test_arguments_have_a_limit(shop: Shop) -> None:
    shop.deploy(Careful)
    assert shop.call("add", 1, b"x" * 1_000) == 1
    with pytest.raises(TooLarge, match=r"Careful.add have 3,0.. bytes, the class allows 2,000"):
        shop.call("add", 1, b"x" * 3_000)
    with pytest.raises(TooLarge, match="__init__"):
        shop.deploy(Careful, b"x" * 3_000, name="y")
    assert shop.call("add", 0) == 1


def test_a_query_that_writes_is_detected_and_undone(shop: Shop) -> None:
    shop.deploy(Inventory, "a", each=1)
    before = shop.replica.digest()
    for raises in (False, True):
        with pytest.raises(QueryWrites, match=r"Inventory.writes is marked as a query and changes"):
            shop.ask("writes", raises)
    assert shop.ask("left", "a") == 1
    with pytest.raises(KeyError):
        shop.ask("left", "b")
    assert shop.replica.digest() == before


def test_the_context_is_the_same_on_all_citizens_and_new_for_each_call(shop: Shop) -> None:
    shop.deploy(Inventory)
    shop.log.stamp = 70
    draw = ("x", "draw", (pack(((), {})),))
    drawn = [value_of(reply) for reply in shop.send(draw, ("n", "increment", (1,)), draw)]
    top = shop.log.entries[-1].position
    assert drawn[0][1:] == (f"{top}.0-1", f"{top}.0-2", 70, tuple(top))
    assert drawn[2][1:3] == (f"{top}.2-1", f"{top}.2-2")
    assert drawn[0][0] != drawn[2][0]
    assert shop.log.replay(Replica()).digest() == shop.replica.digest()
    assert shop.ask("when") == (70, tuple(top))
    with pytest.raises(NoContext, match="a query has no random"):
        shop.ask("draws")
    with pytest.raises(NoContext):
        Inventory().draw()


def test_readers_of_the_log_see_calls_as_they_were_made(shop: Shop) -> None:
    shop.deploy(Inventory, "a", each=1)
    calls = [("add", ("a",), {"n": 2}), ("reserve", ("a", 2), {}), ("reserve", ("a", 9), {})]
    body = encode_batch(
        shop.session, 2, 1, [("x", method, (pack((args, named)),)) for method, args, named in calls]
    )
    applied = shop.log.append(body)
    entry = read_entry(applied.position, 0, body, applied.fresh, encode_replies(applied.replies))
    assert [(operation.method, operation.arguments) for operation in entry.operations] == [
        ("add", ("a", {"n": 2})),
        ("reserve", ("a", 2)),
        ("reserve", ("a", 9)),
    ]
    assert [operation.value for operation in entry.operations] == [3, Item("a", 1), None]
    assert type(entry.operations[2].error) is OutOfStock


def test_events_of_successful_calls_are_published_in_order(shop: Shop) -> None:
    shop.deploy(Inventory)
    draw, fail = (("x", method, (pack(((), {})),)) for method in ("draw", "publish_and_fail"))
    body = encode_batch(shop.session, 2, 1, [draw, fail, draw])
    applied = shop.log.append(body)
    assert [reply.status for reply in applied.replies] == [RESULT, RAISED, RESULT]
    assert list(applied.events) == [
        Event(applied.position, index, "x", "draw", {"drawn": index}) for index in (0, 2)
    ]
    assert list(shop.log.append(body).events) == []  # sent again, not applied again


def test_a_users_class_is_the_same_class_in_every_call(shop: Shop) -> None:
    """Dataclasses are only equal if they have the very same class."""
    shop.deploy(Inventory, "a", each=1)
    assert shop.call("put", Item("a", 1)) is True
    assert shop.call("put", Item("b", 1)) is False
    twin = shop.twin()
    shop.log.replica = twin
    assert shop.call("put", Item("b", 1)) is True
    assert twin.digest() == shop.replica.digest()


def test_a_class_with_its_own_snapshot_methods(shop: Shop) -> None:
    shop.deploy(Cellar)
    assert [shop.call("store", name) for name in ("red", "red", "white")] == [1, 2, 1]
    with pytest.raises(OutOfStock):
        shop.call("store", "broken")
    assert shop.call("store", "red") == 3
    shop.log.replica = shop.twin()
    assert shop.call("store", "red") == 4


@pytest.mark.parametrize("large", [False, True])
def test_replaying_the_journal_leads_to_the_same_state(
    shop: Shop, large: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Random calls, some of which raise and are undone, and snapshots at any time."""
    if large:
        monkeypatch.setattr(checkpoints, "SMALL_BYTES", 100)
        monkeypatch.setattr("paxos_ray.machines.classes.call_records.RECORD_COST_BYTES", 30)
    rng = random.Random(4)
    shop.deploy(Inventory, "a", "b", each=2)
    twins = [shop.twin()]
    for step in range(150):
        sku = rng.choice("abc")
        call = rng.choice(
            [("add", sku), ("reserve", sku, 2), ("draw",), ("tag", sku, *"xyz"[: step % 4])]
        )
        shop.send(("x", call[0], (pack((call[1:], {})),)))
        if step % 20 == 0:
            twins.append(shop.twin())
        entry = shop.log.entries[-1]
        for twin in twins:
            twin.apply(entry)
    assert {twin.digest() for twin in twins} == {shop.replica.digest()}
    assert shop.log.replay(Replica()).digest() == shop.replica.digest()
    assert shop.replica.deployed("x").checkpoints.large is large


@pytest.mark.slow
def test_calls_that_fail_together_and_change_nothing_load_the_state_once(
    shop: Shop, monkeypatch: pytest.MonkeyPatch
) -> None:
    shop.deploy(Inventory, "a", each=1)
    shop.call("fill", 20_000)
    loaded: list[int] = []
    load = ObjectState.load

    def count(state: Any, checkpoint: bytes) -> Any:
        loaded.append(1)
        return load(state, checkpoint)

    monkeypatch.setattr(ObjectState, "load", count)
    before = shop.replica.digests()["x"]
    fails, changes = (
        ("x", method, (pack((args, {})),))
        for method, args in (("publish_and_fail", ()), ("reserve", ("a", 9)))
    )
    assert {reply.status for reply in shop.send(*[fails] * 5)} == {RAISED}
    assert len(loaded) == 1
    assert shop.replica.digests()["x"] == before
    add = ("x", "add", (pack((("a",), {})),))
    replies = shop.send(fails, changes, add, fails, changes, fails, add)
    assert [value_of(reply) for reply in replies if reply.status is RESULT] == [2, 3]
    assert shop.log.replay(Replica()).digests() == shop.replica.digests()


def test_a_checkpoint_can_be_made_in_the_background(
    shop: Shop, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(checkpoints, "SMALL_BYTES", 100)
    monkeypatch.setattr("paxos_ray.machines.classes.call_records.RECORD_COST_BYTES", 30)
    stale: list[Any] = []
    shop.replica.renew_aside(stale.append)
    shop.deploy(Inventory, *"abcdefgh")
    assert stale == []
    while not stale:
        shop.call("add", "a")
    (deployed,) = stale
    checkpoint, length = deployed.pack_state(), len(deployed.checkpoints.journal)
    shop.call("add", "b")
    with pytest.raises(OutOfStock):
        shop.call("reserve", "c", 100)
    before = shop.replica.digest()
    deployed.checkpoints.write_earlier(checkpoint, deployed.checkpoints.journal[length:])
    assert (deployed.checkpoints.stale, len(deployed.checkpoints.journal)) == (False, 1)
    assert shop.replica.digest() == before
    shop.twin()
    with pytest.raises(OutOfStock):
        shop.call("reserve", "c", 100)
    assert shop.ask("left", "b") == 1
    other = Replica()
    other.renew_aside(stale.append)
    other.restore(shop.replica.snapshot())
    assert other.services.on_stale == stale.append


def test_a_class_that_checks_first_is_not_undone(shop: Shop) -> None:
    shop.deploy(Careful)
    assert [shop.call("add", n) for n in (1, 2)] == [1, 3]
    with pytest.raises(ValueError, match="below 0"):
        shop.call("add", -1)
    assert shop.call("add", 1) == 4
    shop.log.replica = shop.twin()
    assert shop.call("add", 1) == 5


def test_a_malformed_object_in_a_snapshot_is_rejected(shop: Shop) -> None:
    shop.deploy(Inventory, "a")
    good: Any = shop.replica.snapshot()
    before = shop.replica.digest()
    state = good["objects"]["object"]["x"]
    for bad in (
        {},
        None,
        {**state, "class": b"junk"},
        {**state, "checkpoint": b"junk"},
        {**state, "journal": [("call", ("nothing", b""), (1, 1), 0, (1, 1), 0)], "large": True},
        {**state, "journal": [1]},
    ):
        with pytest.raises(InvalidSnapshot, match="'x' cannot be restored"):
            shop.replica.restore({**good, "objects": {"object": {"x": bad}}})
        assert shop.replica.digest() == before


def test_classes_that_cannot_be_replicated(shop: Shop) -> None:
    import threading

    import paxos_ray

    held = threading.Lock()

    @paxos_ray.replicated
    class Holds:
        def get(self) -> object:
            return held

    with pytest.raises(InvalidClass, match="Holds cannot be pickled"):
        pack_for_deployment(Holds)
    with pytest.raises(InvalidClass, match="Item is not a class marked"):
        pack_for_deployment(Item)

    class Inherits(Inventory):
        pass

    with pytest.raises(InvalidClass, match="Inherits is not a class marked"):
        pack_for_deployment(Inherits)

    class Waits:
        async def get(self) -> None: ...

    class Yields:
        def get(self) -> Any:
            yield

    class Half:
        def get(self) -> None: ...
        def due(self) -> None: ...

    class Empty:
        pass

    for cls, message in (
        (Waits, "async"),
        (Yields, "generator"),
        (Half, "only one of"),
        (Empty, "no p"),
    ):
        with pytest.raises(InvalidClass, match=message):
            paxos_ray.replicated(cls)
    with pytest.raises(InvalidClass):
        paxos_ray.replicated(7)  # type: ignore[call-overload]
    with pytest.raises(InvalidClass):
        paxos_ray.query(Inventory)
    with pytest.raises(InvalidClass):
        paxos_ray.replicated(argument_bytes=0)(Careful)


def test_a_duplicate_of_a_session_gets_the_first_reply(shop: Shop) -> None:
    shop.deploy(Inventory, "a", each=1)
    call = ("x", "reserve", (pack((("a", 1), {})),))
    replies = shop.log.batch(shop.session, 2, [call, call])
    assert [reply.status for reply in replies] == [RESULT, RAISED]
    assert shop.log.batch(shop.session, 2, [call, call]) == replies
    twin = shop.twin()
    shop.log.replica = twin
    assert shop.log.batch(shop.session, 2, [call, call]) == replies
    assert shop.ask("left", "a") == 0


def test_standard_kinds_return_ok(shop: Shop) -> None:
    (reply,) = shop.send(("n", "increment", (3,)))
    assert reply == (OK, 3)
    assert value_of(reply) == 3
    assert Position(1, 1) == shop.session


def test_an_object_whose_due_time_raises_system_exit_is_never_due(
    shop: Shop, caplog: pytest.LogCaptureFixture
) -> None:
    shop.deploy(Quits)
    assert shop.call("call") == 1
    assert "SystemExit" in caplog.text
    assert shop.replica.due() is None


def test_an_error_message_is_not_part_of_the_state(shop: Shop, new_log: Any) -> None:
    """It may contain an address, or depend on the order of a set."""
    other = Shop(new_log())
    for one, by in ((shop, "the first"), (other, "the second")):
        one.deploy(Telltale)
        with pytest.raises(OperationFailed, match=f"as {by} at"):
            one.call("tell", by)
    assert shop.replica.digests() == other.replica.digests()
    (reply,) = shop.send(("x", "missing", (pack(((), {})),)))
    (instead,) = other.send(("x", "tell", (b"no pickle",)))
    assert (reply.status, instead.status) == (ERROR, ERROR)
    assert shop.replica.digests() != other.replica.digests()


@pytest.mark.parametrize(
    ("method", "argument", "error"),
    [
        ("take", Mute("unpickling"), InvalidArguments),
        ("give", "pickling", OperationFailed),
        ("give", "unpickling", OperationFailed),
        ("keep", "pickling", CannotSnapshot),
        ("keep", "unpickling", CannotSnapshot),
        ("fail", None, OperationFailed),
    ],
    ids=["arguments", "result", "result there", "state", "state again", "error"],
)
def test_an_error_without_a_message_is_still_an_error(
    shop: Shop, method: str, argument: Any, error: type[Exception]
) -> None:
    shop.deploy(Silence)
    with pytest.raises(error):
        shop.call(method, *(() if argument is None else (argument,)))
    assert shop.replica.due() is None
    assert shop.twin().deployed("x").state().kept is None
