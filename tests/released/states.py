"""Writes what the state machines hold, as snapshots of this release have it, to
`tests/released/state-LEVEL.json`. See README.md.

python -m tests.released.states
"""

from __future__ import annotations

import json
import pickle
from base64 import b85decode, b85encode
from pathlib import Path
from types import FunctionType
from typing import Any

import paxos_ray
from paxos_ray.core.log import Entry
from paxos_ray.core.position import Position
from paxos_ray.durable.source.pieces import SourceFiles
from paxos_ray.machines.actors.runs.values import REFERENCES_MAP
from paxos_ray.machines.actors.schema.cron_rows import pack_times
from paxos_ray.machines.actors.schema.erasure_rows import ErasureCursor, alias_of
from paxos_ray.machines.actors.schema.limit_rows import Bounds, PermitRow
from paxos_ray.machines.actors.schema.request_rows import OpenRequest, request_id_for
from paxos_ray.machines.actors.schema.retention_rows import tag_of, with_holder
from paxos_ray.machines.actors.schema.rows import AFTER, AT, CRON, HANDLED, SKIPPED
from paxos_ray.machines.actors.schema.run_rows import (
    CANCELLED,
    COMPLETED,
    CONTINUED,
    FAILED,
    RUNNING,
    SIGNAL_RUN,
    WAITING,
    RunRow,
)
from paxos_ray.machines.actors.schema.step_rows import ASK, CLAIMED, MISSING, STOP, StepOrder
from paxos_ray.machines.classes.deployed_class import PYTHON, pack_for_deployment
from paxos_ray.machines.classes.results import value_of
from paxos_ray.machines.classes.upgrade import Successor
from paxos_ray.machines.level import LEVEL, Feature
from paxos_ray.machines.operations import (
    REGISTRY,
    encode_clock,
    encode_close,
    encode_full,
    encode_pass,
    encode_raise,
    with_key,
)
from paxos_ray.machines.replica.kinds import STANDARD
from paxos_ray.machines.replica.replica import Replica
from paxos_ray.machines.user_code.by_value import pack
from tests.durable.source.stores import SourceStore
from tests.machines.actors.group import KEY, NAME, SLOT, WALL_MS, Store
from tests.machines.conftest import ScriptedLog
from tests.machines.shop import Shop
from tests.machines.standard.sample_calls import TWICE
from tests.released.paths import run_neutrally
from tests.simulator.workloads.object_schedule import STATE_QUERIES

HERE = Path(__file__).parent
FILES = sorted(HERE.glob("state-*.json"), key=lambda path: int(path.stem.removeprefix("state-")))
LATER_MS = 200
"""After this time, in ms of log time, leases have ended, and timers have called their methods."""

SOURCE = SourceFiles({"shop/__init__.py": b"", "shop/a.py": b"a = 1", "größe": bytes(300_000)})

ACTOR_QUERIES = (
    ("backlog",),
    ("dead", 10),
    (
        "fetch",
        [("state", KEY), ("replies", "c", SLOT, 0), ("mail", SLOT, 0), ("result or quota", "key")],
    ),
)


@paxos_ray.replicated
class Diary:
    """A class with timers."""

    def __init__(self) -> None:
        self.lines: list[Any] = []
        paxos_ray.context().after(50, "note", "once")
        paxos_ray.context().every(60, "note", "often", name="often")

    def note(self, what: str) -> None:
        """Note something with the log time."""
        self.lines.append((paxos_ray.context().stamp, what))


@paxos_ray.replicated(checks_first=True)
class Visits:
    """A class that uses the wall clock. With `checks_first`, even a small object has a journal."""

    def __init__(self) -> None:
        self.visits: list[Any] = []
        paxos_ray.context().after(50, "note")

    def note(self) -> None:
        """Note the time, with an id."""
        self.visits.append((paxos_ray.context().now, paxos_ray.context().uuid()))


@paxos_ray.replicated
class Notebook:
    """The successor of `Diary`."""

    def note(self, what: str) -> None:
        """Keep only the last note."""
        self.last = what


def standard(shop: Shop) -> None:
    """Have something of everything in each standard object."""
    shop.send(("visits", "increment", (5,)))
    for machine in STANDARD:
        shop.send(*((machine.kind, f"{machine.kind}.{c[0]}", c[1:]) for c in TWICE[machine.kind]))


def kept_leases(shop: Shop) -> None:
    """Keep a lease alive in each object that has leases. Some have outlasted their session."""
    for name, caller in (("held", shop), ("left", Shop(shop.log))):
        caller.send(
            (f"{name} lock", "lock.acquire", ()),
            (f"{name} permit", "semaphore.acquire", ()),
            (f"{name} term", "election.campaign", ()),
            (f"{name} item", "queue.put", ("job",)),
            (f"{name} item", "queue.take", ()),
        )
        kinds = {"lock": "lock", "permit": "semaphore", "term": "election", "item": "queue"}
        caller.send(*((f"{name} {n}", f"{kind}.keep_alive", (1, 50)) for n, kind in kinds.items()))
    shop.log.append(encode_close(caller.session))


def offers(shop: Shop) -> None:
    """Have waiters that can be passed over: one that was, one with an offer and one without."""
    shop.send(("jobs", "queue.await_offer", (1,)), ("jobs", "queue.put", ("job",)))
    shop.log.append(encode_pass(), shop.replica.last_stamp + 1)
    shop.send(("jobs", "queue.take", ()), *[("jobs", "queue.await_offer", (50,))] * 2)
    shop.send(("jobs", "queue.put", ("job",)))
    shop.send(("api", "rate_limiter.configure", (1, 60)), ("api", "rate_limiter.acquire", ()))
    shop.send(
        *[("api", "rate_limiter.await_offer", (50,))] * 2, ("api", "rate_limiter.cancel", (1,))
    )


def quotas(shop: Shop) -> None:
    """Have a limiter with named quotas, a pause, and a grant that is settled with its receipt."""

    def call(method: str, *arguments: object) -> Any:
        return value_of(*shop.send(("llm", f"rate_limiter.{method}", arguments)))

    shop.log.append(encode_clock(WALL_MS, bytes(16), (b"process", b"boot", b"machine")))
    call("configure", {"requests": (2, 1), "tokens": (100, 60)})
    _, _, receipt = call("acquire", {"requests": 1, "tokens": 80}, 7)
    assert receipt == (
        1,
        "\uffff\0i10000000000000007",
        (("requests", 1), ("tokens", 80)),
        *receipt[3:],
    )
    call("settle", receipt, {"tokens": 30})
    call("pause", 30, 7)
    call("acquire", {"tokens": 5}, 7)


def timers(shop: Shop) -> None:
    """Deploy an object with timers."""
    shop.deploy(_without_path(Diary), name="diary")


def clock(shop: Shop) -> None:
    """Deploy an object whose journal and timer use the wall clock."""
    shop.log.append(encode_clock(1_900_000_000_000, bytes(range(16))))
    shop.deploy(_without_path(Visits), name="visits")
    shop.call("note", name="visits")


def keys(shop: Shop) -> None:
    """Store idempotency keys. One of them expires within `LATER_MS`."""
    shop.deploy(_without_path(Diary), name="diary")
    note = "diary", "note", (pack((("keyed",), {})),)
    for key, ttl_ms, operation in (
        ("short", 50, ("visits", "increment", (5,))),
        ("long", 10_000, ("list", "list.append", ({"a": 1},))),
        ("long", 10_000, note),
    ):
        shop.send(with_key(operation, key, ttl_ms, bytes(16)))


def actors(shop: Shop) -> None:
    """Fill a store of durable actors. Some of its timers and messages are due within `LATER_MS`."""
    shop.log.append(encode_clock(WALL_MS, bytes(range(16))))
    Store(shop).fill()


def histories(shop: Shop) -> None:
    """Upgrade an object with a migration, and let a host raise an alarm."""
    actors(shop)
    Store(shop).change("note_alarm", 2, "a problem")
    timers(shop)
    present = shop.replica.query(REGISTRY, "describe", ("diary",))["fingerprint"]
    successor = Successor(*pack_for_deployment(_without_path(Notebook)))
    migration = "shorten", PYTHON, "digest"
    value_of(*shop.send((REGISTRY, "upgrade", ("diary", present, *successor, migration, True))))


def leaving(shop: Shop) -> None:
    """Dismiss a host, and retire objects. A delayed message to one is due within `LATER_MS`."""
    actors(shop)
    timers(shop)
    Store(shop).change("dismiss", ["h-1"])
    shop.send(("visits", "increment", (1,)))
    shop.send((REGISTRY, "retire", ("visits",)), (REGISTRY, "retire", ("diary",)))


def items(shop: Shop) -> None:
    """Give an actor a collection, and a draft of another."""
    actors(shop)
    store = Store(shop)
    host, epoch = store.fetch("epoch", SLOT)
    rows = [(SLOT, KEY, n, 1, n == 2, (), ("sa", "sb"), (b"one", b"two")) for n in (1, 2)]
    store.change("commit_with_items", (host, [(SLOT, epoch, 2)], *[[]] * 7), rows, [])
    assert list(store.ask("inspect", KEY)["collections"]) == [1, 2]


def holders(shop: Shop) -> None:
    """Let a timer start a run, which holds a child and an idempotency key."""
    actors(shop)
    store = Store(shop)
    assert store.commit(2, timers=[(KEY, 7, AFTER, 0, 1_000, "starts", "add", b"")])
    store.wait(1)
    machine = shop.replica._objects.messages.stores[NAME]
    number, mail = next(
        (number, mail)
        for (_, number), mail in machine._tables.mail.items()
        if mail.timer_name == "starts"
    )
    host, epoch = store.fetch("epoch", SLOT)
    commit = host, [(SLOT, epoch, 3)], [], [], [(SLOT, number, HANDLED, "")], *[[]] * 4
    run = RunRow(SLOT, KEY, mail.id, "add", WAITING, entries=(b"start",))
    store.change("commit_with_items", commit, [], [run.plain()])
    holder = machine._runs.holder(KEY, mail.id)
    store.change("start_child", "child", "id", "add", b"", bytes(16), True, holder)
    key = with_holder("key", holder + tag_of("step"))
    shop.send(with_key(("visits", "increment", (5,)), key, 50, bytes(16)))
    assert {"held runs", "runs of timers"} <= machine.snapshot().keys()
    assert "held keys" in shop.replica.snapshot()


def families(shop: Shop) -> None:
    """Give a run children and a delayed message, and cancel them. The sweep is yet to come."""
    actors(shop)
    store = Store(shop)
    deployment = {"class": "Cart", "methods": {"add": ""}, "max_waiting": 1_000}
    store.change("deploy", "h", 2, {**deployment, "workflows": ["add"]}, 2)
    store.change("start_run", KEY, "id", "add", b"", b"", True)
    for id, is_cleanup in (("child", False), ("cleanup", True)):
        start = "actors.start_run", ("sbob", id, "add", b"", b"", True)
        store.change("for_parent", (NAME, KEY, "id", is_cleanup), *start)
    message = "actors.deliver", ("sbob", "add", b"", 10_000, 0)
    store.change("for_parent", (NAME, KEY, "id", False), *message)
    store.change("cancel_tree", KEY, "id", False, True)
    host, epoch = store.fetch("epoch", SLOT)
    run = RunRow(SLOT, KEY, "id", "add", CANCELLED)
    store.change("commit_with_items", (host, [(SLOT, epoch, 2)], *[[]] * 7), [], [run.plain()])
    assert shop.replica._objects.messages.stores[NAME].families.is_sweeping


def run_values(shop: Shop) -> None:
    """Let a run keep a large value."""
    actors(shop)
    reference = [1, "ab" * 20, 5 << 20, 8 << 20]
    shop.send((REFERENCES_MAP, "map.put", ("/lent/id", reference, None, True)))
    start = "actors.start_run", (KEY, "id", "add", b"", bytes(16), True)
    Store(shop).change("keep_value", KEY, "id", reference[1], reference, *start)
    assert shop.replica.query(REFERENCES_MAP, "map.count") == 2


def steps(shop: Shop) -> None:
    """Let a run have a detached step with a checkpoint, one that is stopped, and one that waits."""
    actors(shop)
    store = Store(shop)
    host, epoch = store.fetch("epoch", SLOT)

    def commit(number: int, *orders: StepOrder) -> None:
        run = RunRow(SLOT, KEY, "id", "add", RUNNING, orders=tuple(map(tuple, orders)))
        store.change(
            "commit_with_items", (host, [(SLOT, epoch, number)], *[[]] * 7), [], [run.plain()]
        )

    commit(2, *(StepOrder(ASK, tag, 1, b"", "train:0:1", "1 GPU", 30_000) for tag in "abc"))
    store.change("note_shortage", (KEY, "id", "c", 1), MISSING, "1 GPU")
    for tag in "ab":
        store.change("claim_attempt", (KEY, "id", tag, 1), tag, "node", 7)
    store.change("report_attempt", (KEY, "id", "a", 1), "a", 1, [b"loss"], b"epoch", b"")
    commit(3, StepOrder(STOP, "b", 1))
    assert store.ask("last_checkpoint", KEY, "id", "a") == b"epoch"


def deaths(shop: Shop) -> None:
    """Let one detached step lose its process, and the node of another be drained."""
    steps(shop)
    store = Store(shop)
    store.change("give_up_attempt", (KEY, "id", "a", 1), CLAIMED, b"out of memory")
    store.change("claim_attempt", (KEY, "id", "c", 1), "c", "node", 8)
    store.change("note_drain", (KEY, "id", "c", 1), "c")


def callees(shop: Shop) -> None:
    """Let a detached attempt that was stopped wait for an actor and a run."""
    steps(shop)
    awaited = [("hotels", KEY, ""), ("hotels", KEY, "child")]
    Store(shop).change("note_callees", (KEY, "id", "b", 1), "b", awaited, [])


def schedules(shop: Shop) -> None:
    """Set a timer that follows a cron expression, and is due within `LATER_MS`."""
    actors(shop)
    due_ms = WALL_MS + shop.replica.last_stamp + 50
    timer = KEY, 7, AT, due_ms, 0, "nightly", "add", b""
    cron = KEY, 7, CRON, due_ms, 0, "", "", b"30 2 * * *\nEurope/Berlin"
    assert Store(shop).commit(2, timers=[timer, cron])
    assert "cron timers" in shop.replica._objects.messages.stores[NAME].snapshot()


def missed_times(shop: Shop) -> None:
    """Set a schedule with `catch_up` and a skipped time, from a host whose clock is a day ahead."""
    actors(shop)
    ahead_ms = WALL_MS + 86_400_000
    timer = KEY, 7, AT, ahead_ms + 50, 0, "nightly", "add", b""
    cron = KEY, 7, CRON, ahead_ms + 50, ahead_ms, "", "", b"30 2 * * *\nUTC\n3"
    skipped = KEY, 7, SKIPPED, 0, 0, "", "", pack_times([WALL_MS])
    assert Store(shop).commit(2, timers=[timer, cron, skipped])
    assert "timers ahead" in shop.replica._objects.messages.stores[NAME].snapshot()


def joins(shop: Shop) -> None:
    """Let a start with its own id join another run."""
    store = Store(shop).start()
    store.change("start_run", KEY, "open", "add", b"", b"", True)
    joined = store.change("start_run", KEY, "id", "add", b"", bytes(16), False, {"joins": True})
    assert joined == (0, "open")


def limits(shop: Shop) -> None:
    """Let a run wait for `max_runs`, and another have a step with a permit, and one that waits."""
    actors(shop)
    store = Store(shop)
    host, epoch = store.fetch("epoch", SLOT)
    store.change("set_limits", 1, {"model": tuple(Bounds(1, 5))}, True)

    def commit(number: int, runs: list[RunRow], permits: list[PermitRow], begun: list[str]) -> None:
        rows = [run.plain() for run in runs], list(map(tuple, permits))
        slots = host, [(SLOT, epoch, number)], *[[]] * 7
        store.change("commit_with_permits", slots, [], *rows, begun, [])

    commit(2, [RunRow(SLOT, key, "id", "add", RUNNING) for key in (KEY, "other")], [], [])
    commit(3, [], [PermitRow(SLOT, KEY, "id", f"ask:0:{n}", "model", n) for n in "12"], [])
    commit(4, [], [], ["1"])
    summary = store.ask("summary")
    assert (summary["max_runs"], summary["limits"]) == ((1, 0, 1, 0, 1), {"model": (1, 5, 1, 1, 1)})


def places(shop: Shop) -> None:
    """Start a child in its parent's place."""
    limits(shop)
    start = "actors.start_run", ("sbob", "child", "add", b"", b"", True)
    Store(shop).change("in_parents_place", (NAME, KEY, "id", False), *start)
    assert "shared places" in shop.replica._objects.messages.stores[NAME].snapshot()


def attributes(shop: Shop) -> None:
    """Start a run with a tenant, a priority and a tag."""
    actors(shop)
    start = "actors.start_run", (KEY, "id", "add", b"", b"", True)
    Store(shop).change("with_attributes", ("acme", 1, (("order", "17"),)), KEY, "id", *start)
    assert "run attributes" in shop.replica._objects.messages.stores[NAME].snapshot()


def admission(shop: Shop) -> None:
    """Let the runs and steps of a tenant wait: for a stopped limit, and for a rate for each day."""
    actors(shop)
    store = Store(shop)
    host, epoch = store.fetch("epoch", SLOT)
    of_runs = *Bounds(5), *Bounds(1)
    store.change("set_bounds", of_runs, {"model": (*Bounds(), *Bounds(0, 1, 86_400_000))}, True)
    for key in (KEY, "other"):
        start = "actors.start_run", (key, "id", "add", b"", b"", True)
        store.change("with_attributes", ("acme", 1, ()), key, "id", *start)
    runs = [RunRow(SLOT, key, "id", "add", RUNNING).plain() for key in (KEY, "other")]
    permits = [tuple(PermitRow(SLOT, KEY, "id", f"ask:0:{n}", "model", n)) for n in "12"]
    for number, rows in ((2, (runs, permits, [])), (3, ([], [], ["1"]))):
        slots = host, [(SLOT, epoch, number)], *[[]] * 7
        store.change("commit_with_permits", slots, [], *rows, [])
    store.change("stop_admission", "model", True)
    for ahead_ms in (7_200_000, 3_600_000):
        shop.log.append(encode_clock(WALL_MS + ahead_ms, bytes(range(16))))
    snapshot = shop.replica._objects.messages.stores[NAME].snapshot()
    assert {"lane turns", "begun of tenants", "stopped limits", "rate clock"} <= snapshot.keys()


def old_output(shop: Shop) -> None:
    """Let a run with output continue as new."""
    actors(shop)
    store = Store(shop)
    host, epoch = store.fetch("epoch", SLOT)
    run = RunRow(SLOT, KEY, "id", "add", CONTINUED, entries=(b"start",), output=(b"line",))
    store.change("commit_with_items", (host, [(SLOT, epoch, 2)], *[[]] * 7), [], [run.plain()])
    assert "old output" in shop.replica._objects.messages.stores[NAME].snapshot()


def retries(shop: Shop) -> None:
    """Retry a run whose step has started a child, which then fails."""
    actors(shop)
    store = Store(shop)
    machine = shop.replica._objects.messages.stores[NAME]
    deployment = {"class": "Cart", "methods": {"add": ""}, "max_waiting": 1_000}
    store.change("deploy", "h", 2, {**deployment, "workflows": ["add"]}, 2)
    store.change("start_run", KEY, "id", "add", b"", b"", True)
    holder = machine._runs.holder(KEY, "id") + tag_of("step")
    start = "actors.start_child", (KEY, "child", "add", b"", bytes(32), True, holder)
    store.change("for_parent", (NAME, KEY, "id", False), *start)
    _end_run(store, 2, FAILED, "id")
    store.change("retry_run", KEY, "id")
    _end_run(store, 3, FAILED, "child")
    assert "retries" in machine.snapshot()
    assert store.ask("held_keys", KEY, "id", [tag_of("step")])
    assert store.ask("is_held_by_run", KEY, "child")


def sweeps(shop: Shop) -> None:
    """Lower `keep_runs_s` for a run that has ended. The sweep is yet to come."""
    actors(shop)
    store = Store(shop)
    _end_run(store, 2, COMPLETED, "id")
    store.change("set_retention", {"keep_runs_s": 0.1})
    assert "sweeps inline times" in shop.replica._objects.messages.stores[NAME].snapshot()


def failures(shop: Shop) -> None:
    """Let a run fail, whose handler's message waits."""
    actors(shop)
    store = Store(shop)
    deployment = {"class": "Cart", "methods": {"add": ""}, "max_waiting": 1_000}
    deployment |= {"fingerprint": "code", "on_failure": {"code": {"add": "_failed"}}}
    store.change("deploy", "h", 2, deployment, 2)
    while not store.ask("summary")["settled"]:
        store.join(list(store.hosts())[-1])
    _end_run(store, 1, FAILED, "id")
    assert "_failed" in repr(store.ask("inspect", KEY)["messages"])


def retention(shop: Shop) -> None:
    """Ask a host about an idle actor, and begin a sweep of the failed runs."""
    store = Store(shop)
    deployment = {"class": "Cart", "methods": {"add": ""}, "max_waiting": 1_000}
    store.change("deploy", "h", 0, {**deployment, "keep_idle_actors_s": 0.1}, 1)
    store.join("h-1")
    store.change("claim_and_watch", "h-1", [SLOT], 100)
    store.change("register", "c")
    store.commit(1, states=[(KEY, b"state", 1, b"")])
    _end_run(store, 2, COMPLETED, "id")
    store.wait(150)
    both = {"keep_idle_actors_s": 0.1, "keep_failed_runs_s": 0.1}
    store.change("deploy", "h", 1, {**deployment, **both}, 1)
    store.change("set_retention", {"keep_failed_runs_s": 0.2})
    snapshot = shop.replica._objects.messages.stores[NAME].snapshot()
    assert {"idle checks", "next failed run", "retention"} <= set(snapshot)
    assert KEY in snapshot["idle actors"][1]


def replies(shop: Shop) -> None:
    """Send a run two requests, and answer one with a large value."""
    store = Store(shop).start()
    store.change("start_run", KEY, "id", "add", b"", b"", True)
    for key in "ab":
        request = tuple(OpenRequest(request_id_for(key, "nonce"), key, 10_000, b"digest"))
        asking = NAME, "actors.ask_run", (KEY, "id", request, b"signal", None)
        shop.send(with_key(asking, key, 10_000, b"digest"))
    host, epoch = store.fetch("epoch", SLOT)
    reply = request_id_for("a", "nonce"), b"Stored /%b/%b" % (b"a" * 40, b"b" * 40)
    run = RunRow(SLOT, KEY, "id", "add", WAITING, entries=(b"start",), replies=(reply,))
    store.change("commit_turns", host, [(SLOT, epoch, 1)], {"runs": [run.plain()]})
    assert len(shop.replica._objects.messages.stores[NAME]._tables.open_requests) == 1
    assert "reply values" in shop.replica._objects.messages.stores[NAME].snapshot()


def signal_keys(shop: Shop) -> None:
    """Send a run two signals with keys."""
    store = Store(shop)
    store.deploy(hosts=1)
    store.change("start_run", KEY, "id", "add", b"", b"", True)
    signal = NAME, "actors.notify_run", (KEY, "id", SIGNAL_RUN, b"signal", False)
    shop.send(*(with_key(signal, key, 1, b"digest") for key in "ab"))
    assert "signal keys" in shop.replica._objects.messages.stores[NAME].snapshot()


def lost_signals(shop: Shop) -> None:
    """Let a method signal an unknown run."""
    actors(shop)
    signal = NAME, "actors.notify_run", (KEY, "unknown", SIGNAL_RUN, b"signal", True)
    shop.send((REGISTRY, "messages.post", (*signal, 0, 6)))
    assert "UnknownRun" in repr(shop.replica.query(REGISTRY, "messages.dead", (10,)))


def sources(shop: Shop) -> None:
    """Deploy files, and upload another version of them."""
    store = SourceStore(shop)
    store.release(SOURCE, 0)
    store.upload(SourceFiles(SOURCE.contents | {"shop/a.py": b"a = 2"}))


def inline_parts(shop: Shop) -> None:
    """Have a run that is about to expire, and a failed one, each with its journal in its record."""
    store = Store(shop)
    code = {"class": "Cart", "methods": {"add": ""}, "max_waiting": 1_000, "keep_runs_s": 0.1}
    store.change("deploy", "h", 0, code, 1)
    store.join("h-1")
    _end_run(store, 1, RUNNING, "done")
    _end_run(store, 2, "completed", "done")
    _end_run(store, 3, "failed", "failed")


def erasure(shop: Shop) -> None:
    """Erase an actor with a run and two keys, of which one has an alias."""
    store = Store(shop).start()
    hashed = "0" * 64
    keys = f"4:{KEY}key", hashed, alias_of(KEY, hashed)
    assert store.commit(1, results=[(key, 10_000, bytes(16), b"reply") for key in keys])
    store.change("start_run", KEY, "id", "add", b"", bytes(16), True)
    assert store.change("erase", KEY, tuple(ErasureCursor())) == (3, None)


def erased_work(shop: Shop) -> None:
    """Erase an actor with detached steps, and let a method start an erased run again."""
    steps(shop)
    store = Store(shop)
    _end_run(store, 4, "failed", "fenced")
    start = NAME, "actors.start_run", (KEY, "again", "add", b"", bytes(16), True)
    shop.send(with_key(start, "0" * 64, 10_000, b"digest"))
    store.change("erase", KEY, tuple(ErasureCursor()))
    store.change("confirm_erasure", (KEY, "id", "a", 1))
    shop.send(start)
    assert "fenced" in repr(store.ask("attempts", []))
    assert "ActorErased" in repr(shop.replica.query(REGISTRY, "messages.dead", (10,)))


def signal_backlogs(shop: Shop) -> None:
    """Flood a queued run with signals."""
    store = Store(shop)
    store.deploy(hosts=1, max_waiting=5)
    store.change("start_run", KEY, "id", "add", b"", b"", True)
    for _ in range(2):
        store.change("notify_run", KEY, "id", SIGNAL_RUN, b"signal", False)
    assert shop.replica._objects.messages.full()


def _end_run(store: Store, commit: int, state: str, id: str) -> None:
    host, epoch = store.fetch("epoch", SLOT)
    run = RunRow(SLOT, KEY, id, "add", state, entries=(b"start",))
    store.change("commit_with_items", (host, [(SLOT, epoch, commit)], *[[]] * 7), [], [run.plain()])


def held(shop: Shop) -> None:
    """Hold an island with timers and messages."""
    actors(shop)
    timers(shop)
    shop.replica.hold()


def full(shop: Shop) -> None:
    """Reach a quota."""
    standard(shop)
    shop.send((REGISTRY, "set_quota", (1_000,)))
    shop.log.append(encode_full(1_000, True))


def _without_path(cls: type) -> type:
    """The class, without the path of this checkout."""
    globals()["__file__"] = "states.py"  # goes with the class, as other globals do
    for method in vars(cls).values():
        if isinstance(method, FunctionType):
            method.__code__ = method.__code__.replace(co_filename="states.py")
    return cls


def read(stored: dict[str, Any]) -> Replica:
    """A replica with the stored state."""
    replica = Replica()
    replica.restore(pickle.loads(b85decode(stored["snapshot"])))
    return replica


def pass_time(replica: Replica) -> None:
    """Apply an entry that is `LATER_MS` younger than the state."""
    last = replica.applied
    following, stamp = Position(last.government, last.entry + 1), replica.last_stamp + LATER_MS
    replica.apply(Entry(following, last, stamp, encode_pass()))


def answers(replica: Replica) -> list[str]:
    """What the standard objects answer, and the histories of upgrades."""
    queries = {**STATE_QUERIES, "actors": ACTOR_QUERIES}
    upgrades = [
        f"{name} upgrades: {replica.deployed(name).upgrades.plain()!r}"
        for name, kind in replica.objects().items()
        if kind == "object" and replica.level >= Feature.UPGRADE_HISTORY
    ]
    return upgrades + [
        f"{kind}.{method}: {replica.query(kind, method, tuple(given))!r}"
        for kind, present in replica.objects().items()
        for method, *given in queries.get(present, ())
    ]


def main() -> None:
    """Write the file."""
    written = {}
    fills = standard, timers, clock, keys, actors, histories, held, full, leaving, items, holders
    for fill in (
        *fills,
        steps,
        deaths,
        callees,
        run_values,
        limits,
        places,
        attributes,
        admission,
        old_output,
        schedules,
        missed_times,
        joins,
        families,
        retries,
        sweeps,
        failures,
        retention,
        signal_keys,
        lost_signals,
        sources,
        inline_parts,
        erasure,
        erased_work,
        signal_backlogs,
        replies,
        kept_leases,
        offers,
        quotas,
    ):
        shop = Shop(ScriptedLog())
        shop.log.append(encode_raise(LEVEL, ()))
        fill(shop)
        replica = shop.replica
        stored = {"snapshot": b85encode(pickle.dumps(replica.snapshot())).decode()}
        stored |= {"digest": replica.digest(), "answers": answers(replica)}
        pass_time(replica)
        written[fill.__name__] = {**stored, "later": replica.digest(), "python": PYTHON}
    (HERE / f"state-{LEVEL}.json").write_text(json.dumps(written, indent=1) + "\n")


if __name__ == "__main__":
    run_neutrally(main)
