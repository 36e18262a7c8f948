"""Messages from programs and methods, and the timers of durable actors."""

import pickle
import sys
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

import paxos_ray
from paxos_ray import Actors, context, query
from paxos_ray.durable import context as context_module
from paxos_ray.machines.classes import checkpoints
from paxos_ray.machines.replica import message_router
from paxos_ray.machines.replica.replica import Replica
from paxos_ray.testing import LocalIsland
from tests.durable import outside


def world() -> Any:
    return sys.modules["tests.durable.outside"]


@paxos_ray.replicated
class Inbox:
    """Serves as a durable actor and as a replicated object."""

    def __init__(self, *targets: Any) -> None:
        self.items: list[Any] = []
        for target in targets:
            target.add.send("constructor")

    def add(self, item: Any) -> int:
        self.items.append(item)
        return len(self.items)

    def add_after(self, needed: Any, item: Any) -> None:
        self.items.index(needed)
        self.add(item)

    @query
    def read(self) -> list[Any]:
        return self.items

    def tell(self, target: Any, method: str, *items: Any, **options: Any) -> None:
        for item in items:
            getattr(target, method).options(**options).send(item)
            if item == "raise":
                raise ValueError(item)

    def tell_later(self, target: Any, item: Any) -> None:
        context().after(10, self.tell, target, "add", item)

    def ask(self, target: Any) -> None:
        target.add(1)

    @query
    def tell_in_query(self, target: Any) -> None:
        target.add.send(1)

    def bounce(self, left: int, own: Any) -> None:
        self.items = [left]
        if left:
            own.bounce.send(left - 1, own)


class Worker(Inbox):
    def work(self, item: Any) -> str:
        world().notes.append((context().attempt, context().call_id))
        self.add(item)
        if item in world().faults:
            raise ValueError(item)
        return context().call_id

    def timer(self, verb: str, *args: Any, **options: Any) -> Any:
        return getattr(context(), verb)(*args, **options)

    def hold_then(self, verb: str, *args: Any, **options: Any) -> None:
        world().hold("held")
        self.timer(verb, *args, **options)

    def set_timers(self, *names: str) -> None:
        for name in names:
            context().after(10, self._ring, name=name)

    def _ring(self) -> None:
        self.add("ring")


@pytest.fixture
def workers(island: LocalIsland) -> Actors[Worker]:
    return island.actors("workers", Worker, attempts=3)


def make(island: LocalIsland, kind: str, name: str, *args: Any) -> Any:
    if kind == "durable":
        return island.actors(name, Inbox, args=args, hosts=1)["a"]
    return island.deploy(name, Inbox, *args)


KINDS = ["durable", "replicated"]


@pytest.mark.parametrize("receiver", [*KINDS, "standard"])
@pytest.mark.parametrize("sender", ["program", *KINDS])
def test_messages_arrive_once_and_in_order(island: LocalIsland, sender: str, receiver: str) -> None:
    tell = Inbox().tell if sender == "program" else make(island, sender, "sender").tell
    if receiver == "standard":
        target = island.list("target")
        method = "append"
    else:
        target = make(island, receiver, "target")
        method = "add"
    read = target.items if receiver == "standard" else target.read
    tell(target, method, "late", "later", delay_ms=timedelta(seconds=1))
    tell(target, method, *range(20))
    tell(target, method, "keyed", "keyed", idempotency_key="k")
    if sender != "program":
        with pytest.raises(ValueError, match="raise"):
            tell(target, method, "lost", "raise")
    island.advance(999)
    assert read() == [*range(20), "keyed"]
    island.advance(1)
    assert read()[21:] == ["late", "later"]
    assert island.messages.waiting() == 0
    assert island.messages.dead() == []


@pytest.mark.parametrize("sender", KINDS)
def test_constructors_and_timers_send(island: LocalIsland, sender: str) -> None:
    for kind in KINDS:
        target = make(island, kind, kind)
        make(island, sender, f"to {kind}", target).tell_later(target, "timer")
        island.advance(10)
        assert target.read() == ["constructor", "timer"]


def test_messages_and_calls_of_a_program_keep_their_order(workers: Actors[Worker]) -> None:
    add = workers["a"].add
    responses = [(add.send if n % 3 else add).remote(n) for n in range(30)]
    assert workers["a"].read() == list(range(30))
    assert [response.result() for response in responses[:4]] == [1, None, None, 4]


def test_a_job_is_offered_by_a_message(island: LocalIsland, workers: Actors[Worker]) -> None:
    jobs = island.queue("jobs", of=timedelta)
    workers["a"].tell(jobs, "offer", timedelta(1))
    assert jobs.take(timeout_s=outside.LIMIT_S).value == timedelta(1)


def test_a_replicated_method_does_not_depend_on_the_limits_of_its_client() -> None:
    """Each citizen's client learns of them at another time."""

    @paxos_ray.replicated
    class Writer:
        def write(self, map: Any) -> None:
            map.transaction.send([], [("put", "a", 1), ("put", "b", 2)])

    with paxos_ray.testing.island(limits=paxos_ray.Limits(transaction_calls=1)) as island:
        island.deploy("writer", Writer).write(island.map("map"))
        assert island.map("map").get("b") == 2


@pytest.mark.usefixtures("patient_senders")
def test_what_cannot_be_sent_is_rejected(island: LocalIsland, workers: Actors[Worker]) -> None:
    inbox = island.deploy("inbox", Inbox)
    with pytest.raises(paxos_ray.InvalidArgument, match="is a query"):
        inbox.read.send()
    with pytest.raises(paxos_ray.InvalidArgument, match="use send"):
        workers["a"].add.options(delay_ms=1)(1)
    with pytest.raises(paxos_ray.InvalidArgument, match="session"):
        island.map("map").put.send("a", 1, ephemeral=True)
    for method in (island.queue("jobs").acknowledge, island.lock("lock").release):
        with pytest.raises(paxos_ray.InvalidArgument, match="session"):
            method.send(1)
    with pytest.raises(AttributeError, match=r"offer\.send"):
        island.queue("jobs").put.send(1)
    with pytest.raises(paxos_ray.NoContext, match="query"):
        inbox.tell_in_query(workers["a"])
    for target in (workers["a"], inbox):
        with pytest.raises(paxos_ray.NestedCall, match=r"method\.send"):
            inbox.ask(target)
    with paxos_ray.testing.island("other") as other:
        response = workers["a"].tell.remote(other.list("list"), "append", 1)
        with pytest.raises(paxos_ray.InvalidArgument, match="in a workflow step"):
            response.result()
    with pytest.raises(paxos_ray.TooLarge, match="messages and timers"):
        workers["a"].tell(workers["b"], "add", *[bytes(1 << 20)] * 5)


def test_objects_that_keep_sending_do_not_stop_the_island(
    island: LocalIsland, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(message_router, "MAX_STEPS", 10)
    inbox = island.deploy("inbox", Inbox)
    inbox.bounce(15, inbox)
    assert inbox.read() == [5]
    island.advance(0)
    assert inbox.read() == [0]


# -- attempts and limits --------------------------------------------------------------------------


@pytest.mark.filterwarnings("ignore::paxos_ray.testing.UnheardError")
def test_a_failing_message_is_tried_again_and_then_dead(
    island: LocalIsland, workers: Actors[Worker]
) -> None:
    outside.faults.add("bad")
    workers["a"].work.send(item="bad")
    workers["a"].add.send("behind")
    for ms, attempts in ((99, 1), (1, 2), (199, 2)):
        island.advance(ms)
        assert len(outside.notes) == attempts
        assert workers.waiting() == 2
        assert workers["a"].read() == []
    island.advance(1)
    (dead,) = workers.dead()
    assert dead.target == "a"
    assert dead.method == "work"
    assert dead.args == ()
    assert dead.kwargs == {"item": "bad"}
    assert dead.attempts == 3
    assert "ValueError: bad" in dead.error
    assert workers.waiting() == 0
    assert workers["a"].read() == ["behind"]

    outside.faults.clear()
    assert workers.revive(dead.id) == 1
    assert workers.revive(dead.id) == 0
    island.advance(0)
    assert workers.dead() == []
    assert workers["a"].read() == ["behind", "bad"]
    assert outside.notes == [(attempt, outside.notes[0][1]) for attempt in (1, 2, 3, 1)]


def test_a_failing_message_to_an_object_is_tried_again_and_then_dead(island: LocalIsland) -> None:
    inbox = island.deploy("inbox", Inbox)
    messages = island.messages
    inbox.add_after.send("first", "second")
    inbox.add.send("third")
    island.advance(1_000)
    assert inbox.add("first") == 1
    assert messages.waiting() == 2
    inbox.add_after.send("never", "dead")
    island.advance(timedelta(minutes=15))
    assert inbox.read() == ["first", "second", "third"]
    (dead,) = messages.dead()
    assert dead.target == "inbox"
    assert dead.method == "add_after"
    assert dead.args == ("never", "dead")
    inbox.add("never")
    assert messages.revive() == 1
    assert inbox.read()[-1] == "dead"
    assert messages.drop() == 0


@pytest.mark.filterwarnings("ignore::paxos_ray.testing.UnheardError")
def test_waiting_and_dead_messages_are_limited(island: LocalIsland) -> None:
    target = island.actors("few", Inbox, max_waiting=2, attempts=1)["a"]
    senders = [Inbox(), *(make(island, kind, kind) for kind in KINDS)]
    target.add_after.send("never", 1)
    target.add.options(delay_ms=100).send(2)
    island.advance(0)
    senders[1].add("learns of the limit with this commit")
    for sender in senders:
        with pytest.raises(paxos_ray.TooManyMessages, match="'few'"):
            sender.tell(target, "add", 3)
    assert island.actors("few").drop() == 1
    target.add.send(4)
    island.advance(100)
    assert target.read() == [4, 2]


@pytest.mark.filterwarnings("ignore::paxos_ray.testing.UnheardError")
def test_messages_and_timers_outlive_their_hosts(
    island: LocalIsland, workers: Actors[Worker]
) -> None:
    outside.faults.add("bad")
    workers["a"].work.send("bad")
    workers["a"].add.send("behind")
    workers["b"].timer("after", 50, "add", "timer")
    island.advance(0)
    outside.faults.clear()
    island.kill_hosts()
    island.advance(1_000)
    assert workers["a"].read() == ["bad", "behind"]
    assert workers["b"].read() == ["timer"]


# -- idempotency keys -----------------------------------------------------------------------------


def test_a_key_is_used_once_for_each_actor(island: LocalIsland, workers: Actors[Worker]) -> None:
    def work(key: str, client: LocalIsland = island) -> Any:
        return client.actors("workers")[key].work.options(idempotency_key="k")

    outside.faults.add("x")
    with pytest.raises(ValueError, match="x"):
        work("a")("x")
    outside.faults.clear()
    id = work("a")("x")
    assert work("a", island.another_client())(item="x") == id != work("b")("x")
    assert [id for _, id in outside.notes[:2]] == [id, id]
    with pytest.raises(paxos_ray.IdempotencyConflict):
        work("a")("y")
    assert workers["a"].read() == ["x"]


def test_a_call_and_a_message_cannot_share_a_key(workers: Actors[Worker]) -> None:
    called, sent = (workers[key].add.options(idempotency_key="k") for key in "ab")
    called(1)
    sent.send(1)
    for retry in (called.send.remote, sent.remote):
        with pytest.raises(paxos_ray.IdempotencyConflict):
            retry(1).result(10)
    assert workers["a"].read() == workers["b"].read() == [1]


# -- timers ---------------------------------------------------------------------------------------


def test_timers_are_replaced_and_cancelled_by_name(
    island: LocalIsland, workers: Actors[Worker]
) -> None:
    timer = workers["a"].timer
    timer("after", 10, "add", "replaced", name="t")
    timer("after", 30, "add", "named", name="t")
    timer("after", 20, "_ring")
    timer("cancel", timer("after", 10, "add", "cancelled"))
    timer("cancel", "unknown")
    island.advance(29)
    assert workers["a"].read() == ["ring"]
    island.advance(100)
    assert workers["a"].read() == ["ring", "named"]
    assert workers.status().timers == 0


def test_a_timer_that_is_due_can_still_be_replaced(
    island: LocalIsland, workers: Actors[Worker]
) -> None:
    workers["a"].timer("after", 10, "add", "old", name="t")
    held = workers["a"].hold_then.remote("after", 10, "add", "new", name="t")
    outside.wait("held")
    island._server.advance(10, lambda: None)  # without waiting for the actors
    assert workers.waiting() == 1
    outside.release("held")
    held.result()
    island.advance(10)
    assert workers["a"].read() == ["new"]


@pytest.mark.filterwarnings("ignore::paxos_ray.testing.UnheardError")
def test_a_failing_timer_is_tried_again(island: LocalIsland, workers: Actors[Worker]) -> None:
    outside.faults.add("bad")
    workers["a"].timer("after", 10, "work", "bad")
    island.advance(10)
    outside.faults.clear()
    island.advance(1_000)
    assert workers["a"].read() == ["bad"]
    assert workers.status().timers == 0


def test_a_timer_repeats_until_its_actor_is_deleted(
    island: LocalIsland, workers: Actors[Worker]
) -> None:
    for key in "ab":
        workers[key].timer("every", 10, "add", 1)
    island.advance(35)
    assert workers["a"].read() == [1, 1, 1]
    workers.delete("a")
    workers["b"].timer("delete")
    island.advance(100)
    assert list(workers) == []
    assert workers.status().timers == 0


def test_timers_at_a_wall_time(island: LocalIsland, workers: Actors[Worker]) -> None:
    now = datetime.now(UTC)
    hour = timedelta(hours=1)
    workers["a"].timer("at", now - hour, "add", "past")
    workers["a"].timer("at", now + hour / 10, "add", "again", every_ms=hour / 20)
    island.advance(hour / 11)
    assert workers["a"].read() == ["past"]
    island.advance(hour / 11)
    assert workers["a"].read() == ["past", "again", "again"]


def test_bad_timers_are_rejected(workers: Actors[Worker], monkeypatch: pytest.MonkeyPatch) -> None:
    for arguments, error in (
        (("after", 1, "missing"), paxos_ray.UnknownMethod),
        (("after", 1, "add"), paxos_ray.InvalidArguments),
        (("after", -1, "_ring"), paxos_ray.InvalidArgument),
        (("every", 0, "_ring"), paxos_ray.InvalidArgument),
        (("at", 5, "_ring"), paxos_ray.InvalidArgument),
    ):
        with pytest.raises(error):
            workers["a"].timer(*arguments)
    monkeypatch.setattr(context_module, "MAX_TIMERS", 3)
    workers["a"].set_timers("a", "b")
    workers["a"].set_timers("a", "b", "c", "c")
    with pytest.raises(paxos_ray.TooLarge, match="3 timers"):
        workers["a"].set_timers("d")


# -- replicas -------------------------------------------------------------------------------------


@pytest.mark.parametrize("large", [False, True])
def test_a_restored_replica_sends_the_same_messages(
    island: LocalIsland, workers: Actors[Worker], monkeypatch: pytest.MonkeyPatch, large: bool
) -> None:
    server = island._server
    entries = []
    sender = island.deploy("sender", Inbox)
    inbox = island.deploy("inbox", Inbox)
    if large:  # its calls are repeated from a journal, after a failure and in a snapshot
        sender.add(bytes(2 * checkpoints.SMALL_BYTES))
    words = {"sets", "have", "no", "fixed", "order"}

    def send() -> None:
        for target in (workers["a"], inbox):
            sender.tell(target, "add", "now")
            sender.tell(target, "add", words, delay_ms=50)
            with pytest.raises(ValueError, match="raise"):
                sender.tell(target, "add", "raise")
        island.advance(10)

    send()
    inbox.add_after.send(words, "retried")
    with server._lock:
        assert bool(server._replica.deployed("sender").checkpoints.journal) == large
        twin = Replica()
        apply = server._apply
        twin.restore(pickle.loads(pickle.dumps(server._replica.snapshot())))
        assert twin.digests() == server._replica.digests()

        def note_and_apply(entry: Any) -> Any:
            entries.append(entry)
            return apply(entry)

        monkeypatch.setattr(server, "_apply", note_and_apply)
    inbox.add(words)
    send()
    island.advance(200)
    with server._lock:
        for entry in entries:
            twin.apply(entry)
        assert twin.digests() == server._replica.digests()
    assert workers["a"].read() == ["now", "now", words, words]
    assert inbox.read() == ["now", words, "retried", "now", words, words]
