"""A large object in a separate process behaves as it does in the citizen's process."""

import os
import random
import signal
import subprocess
import sys
import threading
import weakref
from collections.abc import Iterator
from pathlib import Path
from resource import RLIMIT_NOFILE, getrlimit, setrlimit
from typing import Any

import pytest

import paxos_ray
from paxos_ray.citizen.maintenance import Maintenance, new_replica
from paxos_ray.citizen.object_process.proxy import Garbage, ProcessProxy
from paxos_ray.machines.classes import checkpoints, undo
from paxos_ray.machines.classes.results import without_digests
from paxos_ray.machines.classes.upgrade import successor_of
from paxos_ray.machines.errors import CannotSnapshot
from paxos_ray.machines.level import LEVEL
from paxos_ray.machines.operations import encode_pass, encode_raise
from paxos_ray.machines.replica.replica import Replica
from paxos_ray.machines.replies import ERROR, OK, RAISED, RESULT, deterministic_part
from paxos_ray.machines.user_code.by_value import pack
from tests.citizen.forks import children_of
from tests.citizen.object_process.pairs import Pair
from tests.machines.classes.constant_users import Begins
from tests.machines.conftest import ScriptedLog
from tests.machines.programs import FIRST, SECOND, program
from tests.machines.shared import WRONG, Keeper
from tests.machines.shop import Shop
from tests.machines.users import Cellar, Descent, Diary, Inventory, Reminders
from tests.support.soon import attempts, until

LIMIT_S = 120.0


@pytest.mark.slow
def test_calls_have_the_same_results_in_both_processes() -> None:
    pair = Pair(Inventory, "a", "b", each=2)
    rng = random.Random(7)
    statuses: set[int] = set()
    failing = ("publish_and_fail", "give_lock", "unfriendly", "devour", "leave", "interrupt")
    for step in range(40):
        calls: list[tuple[Any, ...]] = []
        for _ in range(rng.randrange(1, 6)):
            sku = rng.choice("abc")
            calls.append(
                rng.choice(
                    [
                        ("add", sku),
                        ("reserve", sku, 2),
                        ("draw",),
                        ("tag", sku, *"xyz"[: step % 4]),
                        (rng.choice(failing),),
                        ("reserve",),
                        ("left", "a"),
                    ]
                )
            )
        statuses.update(pair.call(*calls))
        if step % 20 == 0:
            pair.agree()
    assert statuses == {RESULT, RAISED, ERROR}
    pair.agree()
    for query in (("left", "a"), ("left", "nothing"), ("when",), ("draws",), ("too_much",)):
        with without_digests():
            one, other = (
                each.ask("x", query[0], (pack((query[1:], {})),))
                for each in (pair.here, pair.there)
            )
        assert one.status == other.status
        assert one.status is RAISED or one.value == other.value
        assert deterministic_part(one) == deterministic_part(other)


@pytest.mark.slow
def test_changes_of_constants_are_undone_and_copies_in_the_state_are_kept() -> None:
    pair = Pair(Keeper)
    for method in WRONG:
        assert pair.call((method,), ("add", "a"), (method,), ("fails",)) == [1, 5, 1, 6]
    pair.agree()
    pair = Pair(Begins)
    for calls in ([("add", 1)], [("again",), ("add", 2), ("add", 3)], [("add", 4)]):
        assert set(pair.call(*calls)) == {RESULT}
    pair.agree()


@pytest.mark.slow
def test_the_recursion_limit_is_the_same_in_both_processes() -> None:
    pair = Pair(Descent)
    limit = sys.getrecursionlimit()
    depths = [1, *range(limit - 60, limit + 330, 26), 2]
    statuses = [pair.call(("go", depth), ("go", 3))[0] for depth in depths]
    assert set(statuses) == {RESULT, RAISED}
    pair.agree()


def test_hooks_are_called_and_alarms_go_off() -> None:
    pair = Pair(Diary)
    log = pair.shop.log
    for alarm, every in ((100, 40), (400, -1), (500, 0), (None, 0)):
        pair.call(("set_alarm", alarm, every))
        for stamp in range(log.stamp, log.stamp + 150, 30):
            log.append(encode_pass(), stamp)
            pair.compare()
        pair.agree()
    session = log.open(lifetime_ms=1_000)
    pair.compare()
    log.append(encode_pass(), log.stamp + 2_000)
    pair.compare()
    read = pair.there.ask("x", "read", (pack(((), {})),))
    assert b"ended" in read.value[1] and str(session).encode() in read.value[1]
    pair.agree()


@pytest.mark.slow
def test_timers_call_their_methods() -> None:
    pair = Pair(Reminders)
    log = pair.shop.log
    log.append(encode_raise(LEVEL, ()))
    pair.compare()
    pair.call(("set", 30, "again"), ("fail", 10), ("set", 30, "wrong"), ("repeat", 20, "beat"))
    for stamp in (10, 20, 30, 31, 40, 95, 120):
        log.append(encode_pass(), stamp)
        pair.compare()
    assert pair.here.due() == 140
    assert b"and again" in pair.there.ask("x", "read", (pack(((), {})),)).value[1]
    pair.agree()


@pytest.mark.slow
def test_a_class_with_a_snapshot_method() -> None:
    pair = Pair(Cellar)
    for name in ("red", "broken", "red", "white", "broken"):
        pair.call(("store", name), ("store", name))
    pair.agree()


@pytest.mark.slow
def test_an_upgrade_has_the_same_result_in_both_processes() -> None:
    pair = Pair(program(FIRST).Stall)
    pair.shop.log.append(encode_raise(LEVEL, ()))
    pair.compare()
    order = program(FIRST).Order(1)
    assert pair.call(("add", "a", 2), ("place", order), ("quote",)) == [RESULT, RESULT, RAISED]
    second = program(SECOND + "    def due(self): return 700\n    def tick(self): pass")

    def refuses(stall: Any) -> None:
        stall.items.clear()
        raise KeyError("no")

    def holds(stall: Any) -> None:
        stall.lock = threading.Lock()

    def greets(stall: Any) -> None:
        stall.more = paxos_ray.context().random.random()
        paxos_ray.context().publish("migrated")

    about = pair.here.query("", "describe", ("x",))
    for migrate, status in ((refuses, RAISED), (holds, ERROR), (greets, OK), (None, OK)):
        successor = successor_of(second.Stall, migrate)
        pair.shop.send(("", "upgrade", ("x", about["fingerprint"], *successor)))
        assert pair.compare() == [status]
        assert pair.there.deployed("x").process is pair.proxy
        assert pair.call(("add", "a", 2), ("quote",), ("add", "a", 1)) == [RESULT, RAISED, RESULT]
    assert pair.here.due() == 700
    pair.agree()


CHANGES_A_CONSTANT = """
import paxos_ray

SEEN = []

class Crate:
    def convert(self):
        SEEN.append(1)

@paxos_ray.replicated
class Shelf:
    def __init__(self):
        self.crate = Crate()

    def check(self):
        assert not SEEN
"""


def test_a_failed_migration_leaves_the_constants_unchanged_in_both_processes() -> None:
    def migrate(shelf: Any) -> None:
        shelf.crate.convert()
        raise KeyError("no")

    pair = Pair(program(CHANGES_A_CONSTANT).Shelf)
    pair.shop.log.append(encode_raise(LEVEL, ()))
    pair.compare()
    old = pair.here.query("", "describe", ("x",))["fingerprint"]
    upgrade = "", "upgrade", ("x", old, *successor_of(Diary, migrate))
    pair.shop.send(upgrade, ("x", "check", (pack(((), {})),)))
    assert pair.compare() == [RAISED, RESULT]


@pytest.mark.slow
@pytest.mark.may_log("no new checkpoint of 'x'")
def test_a_state_that_cannot_be_pickled_raises_an_error() -> None:
    pair = Pair(Inventory, "a", each=1)
    assert pair.call(("lock",)) == [RESULT]
    with pytest.raises(CannotSnapshot, match=r"The cause is `self\.extra`"):
        pair.there.deployed("x").pack_state()
    assert pair.call(("fill", 3)) == [RESULT]
    pair.agree()
    assert pair.call(("remember",)) == [RESULT]
    with pytest.raises(CannotSnapshot, match="but not unpickled"):
        pair.there.deployed("x").pack_state()
    assert pair.call(("add", "a")) == [RESULT]


def test_an_object_that_cannot_be_loaded_says_why() -> None:
    shop = Shop(ScriptedLog())
    shop.deploy(Inventory)
    snapshot = {**shop.replica.deployed("x").snapshot(), "checkpoint": b"no pickle"}
    with pytest.raises(CannotSnapshot, match="invalid load key"):
        ProcessProxy("x", snapshot)


@pytest.fixture
def relying() -> Iterator[subprocess.Popen[str]]:
    """Run `tests.support.relying` in a subprocess."""
    process = subprocess.Popen(
        [sys.executable, "-m", "tests.support.relying"],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        cwd=Path(__file__).parents[3],
    )
    with process:
        yield process
        process.kill()


def ask(process: subprocess.Popen[str]) -> str:
    assert process.stdin is not None and process.stdout is not None
    process.stdin.write("\n")
    process.stdin.flush()
    return process.stdout.readline()


def family(watcher: int) -> list[int]:
    """Return the live processes of the process group `watcher`, oldest first."""
    found = []
    for each in Path("/proc").glob("[0-9]*/stat"):
        try:
            state, _, group = each.read_text().rpartition(")")[2].split()[:3]
        except OSError:
            continue
        if int(group) == watcher and state != "Z":
            found.append(int(each.parent.name))
    return sorted(found)


def watcher_of(process: subprocess.Popen[str]) -> int:
    """Wait for the object's first response, and return the id of its first process."""
    assert process.stdout is not None
    assert process.stdout.readline() == "1\n"
    (watcher,) = children_of(process.pid)
    return watcher


def at_rest(watcher: int) -> list[int]:
    """Return the object's three processes, once there are no copies that make a checkpoint, and no
    older savepoints."""
    for _ in attempts(lambda: family(watcher)):
        if len(found := family(watcher)) == 3:
            break
    return found


def await_none(watcher: int) -> None:
    until(lambda: not family(watcher), lambda: family(watcher))


@pytest.mark.slow
@pytest.mark.parametrize("which", ["watcher", "savepoint", "server"])
@pytest.mark.may_log("died, so this process is exiting too")
def test_a_citizen_exits_if_one_of_its_object_processes_dies(
    relying: subprocess.Popen[str], which: str
) -> None:
    watcher = watcher_of(relying)
    assert ask(relying) == "2\n"
    watching, savepoint, server = at_rest(watcher)
    assert watching == watcher
    os.kill({"watcher": watcher, "savepoint": savepoint, "server": server}[which], signal.SIGKILL)
    if which == "savepoint":  # its loss is noticed when it is needed; it may be replaced before
        assert ask(relying) == "3\n"
        return
    assert relying.wait(LIMIT_S) == 1
    assert relying.stderr is not None
    assert "the process running object 'x' died" in relying.stderr.read()
    await_none(watcher)


@pytest.mark.slow
@pytest.mark.parametrize("how", [signal.SIGKILL, signal.SIGTERM, None])
def test_a_citizen_that_exits_leaves_no_processes_behind(
    relying: subprocess.Popen[str], how: signal.Signals | None
) -> None:
    watcher = watcher_of(relying)
    at_rest(watcher)
    if how is None:
        assert relying.stdin is not None
        relying.stdin.close()
    else:
        relying.send_signal(how)
    relying.wait(LIMIT_S)
    await_none(watcher)


def test_retiring_an_object_stops_its_processes() -> None:
    before = children_of(os.getpid())
    pair = Pair(Inventory)
    (watcher,) = children_of(os.getpid()) - before
    assert len(family(watcher)) >= 2
    pair.shop.send(("", "retire", ("x",)))
    pair.compare()
    del pair.proxy
    await_none(watcher)


@pytest.fixture
def growing(monkeypatch: pytest.MonkeyPatch) -> None:
    """Objects move to a separate process when they exceed 10,000 bytes."""
    monkeypatch.setattr(checkpoints, "OWN_PROCESS_BYTES", 10_000)
    monkeypatch.setattr(checkpoints, "SMALL_BYTES", 1_000)


@pytest.mark.slow
@pytest.mark.parametrize("level", [2, 3])
@pytest.mark.usefixtures("growing")
def test_an_object_that_grows_is_moved_while_it_is_called(level: int) -> None:
    shop, lock = Shop(ScriptedLog()), threading.Lock()
    other = Replica()
    maintenance = Maintenance(lock)
    maintenance.adopt(shop.replica)
    shop.log.append(encode_raise(level, ()))
    shop.deploy(Inventory, "a", each=1)
    shop.deploy(Inventory, name="large")
    shop.replica.deployed("large").checkpoints.large = True
    with lock:
        shop.call("fill", 2_000)
    for calls in attempts():
        if shop.replica.deployed("x").process is not None:
            break
        with lock:
            shop.send(*(("x", "tag", (pack((("a", f"{calls} {n}"), {})),)) for n in range(9)))
            shop.send(("x", "reserve", (pack((("a", 9), {})),)))
    with lock:
        shop.call("add", "a")
        position = shop.replica.applied
        maintenance.audit(shop.replica, position)
        whole = maintenance.digest(shop.replica)
        expected = shop.log.replay(other).digests()
        snapshot = shop.replica.snapshot()
    audited = until(lambda: maintenance.audited(position, position))
    assert audited.parts == expected
    assert (digests := whole.result(LIMIT_S)) and digests.parts == expected
    plain, loaded = Replica(), new_replica()
    plain.restore(snapshot)
    assert plain.deployed("x").process is None
    loaded.restore(snapshot)
    assert loaded.deployed("x").process is not None
    assert loaded.digests() == expected


@pytest.mark.usefixtures("growing")
def test_a_long_call_is_undone_if_the_state_cannot_be_pickled_afterwards(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    shop = Shop(ScriptedLog())
    Maintenance(threading.Lock()).adopt(shop.replica)
    monkeypatch.setattr(undo, "LONG_CALL_S", -1.0)
    shop.deploy(Inventory, "a", each=1)
    before = shop.replica.digests()["x"]
    for method in ("lock", "remember"):
        with pytest.raises(CannotSnapshot, match=r"the state of 'x' could"):
            shop.call(method)
    assert shop.replica.digests()["x"] == before
    assert shop.call("add", "a") == 2


@pytest.mark.slow
def test_a_checkpoint_that_a_later_one_has_overtaken_is_dropped(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    shop, maintenance = Shop(ScriptedLog()), Maintenance(threading.Lock())
    started: list[Any] = []
    monkeypatch.setattr(
        maintenance, "_in_background", lambda start, done, _: started.append((start(), done))
    )
    shop.deploy(Inventory, "a", each=1)
    shop.call("fill", 20_000)
    assert shop.call("add", "a") == 2
    maintenance.renew(shop.replica.deployed("x"))
    assert shop.call("add", "a") == 3
    shop.replica.renew()
    ((work, done),) = started
    done(work())
    assert shop.call("add", "a") == 4
    shop.twin()


def test_unused_objects_are_freed_in_steps_and_shared_ones_are_kept() -> None:
    class Part:
        def __init__(self, *parts: Any) -> None:
            self.parts = parts

    shared = {"kept": [Part()]}
    parts = [Part(shared, [n]) for n in range(3_000)]
    gone = [weakref.ref(part) for part in parts]
    garbage = Garbage([{"list": parts, "set": {1, 2}, "shared": shared, "deep": Part({1: parts})}])
    del parts
    steps = 0
    while garbage.let_go():
        steps += 1
    assert steps > 3
    assert not any(each() for each in gone)
    assert len(shared["kept"]) == 1 and shared["kept"][0].parts == ()


def test_a_value_with_one_other_reference_is_left_intact() -> None:
    shared = list(range(3_000))
    garbage = Garbage([[shared]])
    while garbage.let_go():
        pass
    assert len(shared) == 3_000


@pytest.mark.slow
@pytest.mark.may_log("no new checkpoint")
def test_a_citizen_continues_if_it_cannot_open_files_or_start_threads(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    def no_thread(_: object) -> None:
        raise RuntimeError("can't start new thread")

    pair, maintenance = Pair(Inventory), Maintenance(threading.Lock())
    deployed = pair.there.deployed("x")
    checkpoint = deployed.snapshot()["checkpoint"]
    limits = getrlimit(RLIMIT_NOFILE)
    setrlimit(RLIMIT_NOFILE, (3, limits[1]))
    try:
        maintenance.renew(deployed)
    finally:
        setrlimit(RLIMIT_NOFILE, limits)
    assert "no new checkpoint" in caplog.text
    assert deployed.snapshot()["checkpoint"] is checkpoint
    assert pair.call(("add", "a")) == [RESULT]
    maintenance.adopt(pair.here)
    growing = pair.here.deployed("x")
    monkeypatch.setattr(checkpoints, "OWN_PROCESS_BYTES", 0)
    assert growing.should_move
    with monkeypatch.context() as patched:
        patched.setattr(threading.Thread, "start", no_thread)
        maintenance.renew(growing)
    assert not growing.should_move
    assert pair.call(("add", "a")) == [RESULT]
