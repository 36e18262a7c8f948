"""The store of durable actors, as far as simulated schedules do not check it."""

import pickle
from typing import Any

import pytest

from paxos_ray.machines.actors.methods.base import LOAD_BYTES
from paxos_ray.machines.actors.schema.keys import SLOTS, encode_key
from paxos_ray.machines.actors.schema.rows import ABSENT, AFTER, DEAD, HANDLED, checksum_of
from paxos_ray.machines.actors.store import ActorStore
from paxos_ray.machines.classes.results import value_of
from paxos_ray.machines.errors import (
    AlreadyDeployed,
    InvalidArguments,
    InvalidSnapshot,
    TooManyMessages,
    UnknownMethod,
    UnknownObject,
)
from paxos_ray.machines.level import Feature
from paxos_ray.machines.operations import REGISTRY, encode_clock, encode_close, encode_pass
from paxos_ray.machines.replica.replica import Replica
from paxos_ray.machines.standard.backlog import MAX_WAITING_BYTES
from tests.machines.actors.group import KEY, NAME, ROWS, SLOT, WALL_MS, Host, Store
from tests.machines.conftest import ScriptedLog
from tests.machines.shop import Shop


@pytest.fixture
def store(log: ScriptedLog) -> Store:
    return Store(Shop(log))


@pytest.fixture
def full(store: Store) -> Store:
    store.shop.log.append(encode_clock(WALL_MS, bytes(16)))
    store.fill()
    return store


# -- hosts --------------------------------------------------------------------------------------


def test_slots_are_spread_evenly_and_few_are_moved(store: Store) -> None:
    store.start()
    for wanted in (2, 3, 4, 7, 5, 1):
        before = store.ask("routes")
        count = len(store.hosts())
        store.change("scale", wanted)
        for host in list(store.hosts())[count:]:
            store.join(host)
        store.move_slots()
        loads = [host.slots for host in store.hosts().values()]
        assert len(loads) == wanted
        assert sum(loads) == SLOTS
        assert max(loads) - min(loads) <= 1
        assert store.ask("summary")["settled"]
        moved = sum(old != new for old, new in zip(before, store.ask("routes"), strict=True))
        if abs(wanted - count) == 1:
            assert moved <= SLOTS // max(wanted, count) + 1


def test_a_dead_host_is_replaced_and_the_others_serve_meanwhile(store: Store) -> None:
    store.start(2).change("remove", "h-1")
    store.move_slots()
    assert store.hosts() == {"h-2": Host(version=1, slots=SLOTS), "h-3": Host(version=1, slots=0)}
    assert store.fetch("view", "h-1") is None
    assert not store.change("join", "h-1", 1, "node", 1)
    assert store.change("claim", "h-1", [SLOT]) == []


def test_new_code_replaces_the_hosts_one_by_one(store: Store) -> None:
    store.start(3).deploy(3, replaces=1)
    for replaced, host in enumerate(("h-4", "h-5", "h-6")):
        versions = [each.version for each in store.hosts().values()]
        assert versions == [1] * (3 - replaced) + [2] * (replaced + 1)
        assert not store.ask("summary")["settled"]
        store.join(host)
    assert list(store.hosts()) == ["h-4", "h-5", "h-6"]
    assert store.ask("summary")["settled"]


def test_a_slot_does_not_go_back_to_older_code(store: Store) -> None:
    store.start(2).deploy(2, replaces=1)
    store.join("h-3")
    store.change("remove", "h-3")
    store.move_slots()
    assert store.ask("routes").count("") == SLOTS // 2
    assert store.hosts()["h-1"] == Host(version=1, slots=SLOTS // 2)


def test_a_version_whose_first_host_cannot_start_is_taken_back(store: Store) -> None:
    before = store.start(2).hosts()
    store.deploy(2, replaces=1)
    store.change("remove", "h-3", "no module numpy")
    summary = store.ask("summary")
    assert summary["version"] == 1
    assert summary["error"] == (2, "no module numpy"), "the version that failed, and its error"
    assert store.hosts() == before
    assert store.deploy(2, replaces=1) == 3


def test_a_version_that_has_run_stays_if_a_later_host_cannot_start(store: Store) -> None:
    store.start(2).deploy(2, replaces=1)
    store.join("h-3")
    store.change("remove", "h-4", "no memory")
    assert store.ask("summary")["version"] == 2
    store.join("h-5")
    assert store.ask("summary")["error"] is None


def test_an_outdated_host_frees_capacity_for_its_successor(store: Store) -> None:
    store.start(2).deploy(2, replaces=1)
    for _ in range(2):  # asking again does not take the other one, too
        store.change("make_room", "h-3")
        store.move_slots()
        loads = {id: host.slots for id, host in store.hosts().items() if host.slots}
        assert loads == {"h-2": SLOTS}
    store.join("h-3")
    store.change("make_room", "h-4")
    store.move_slots()
    assert store.hosts() == {"h-3": Host(version=2, slots=SLOTS), "h-4": Host(version=2, slots=0)}


def test_a_host_that_frees_capacity_stays_if_its_successor_cannot_start(store: Store) -> None:
    store.start().deploy(1, replaces=1)
    store.change("make_room", "h-2")
    store.change("remove", "h-2", "no module numpy")
    store.move_slots()
    assert store.hosts() == {"h-1": Host(version=1, slots=SLOTS)}
    assert store.ask("summary")["settled"]


def test_a_deployment_must_name_the_version_that_it_replaces(store: Store) -> None:
    store.start().deploy(1, replaces=1)
    with pytest.raises(AlreadyDeployed):
        store.deploy(1, replaces=1)


def test_only_a_deployment_creates_a_store(store: Store, new_log: type[ScriptedLog]) -> None:
    with pytest.raises(UnknownObject):
        store.post()
    with pytest.raises(UnknownObject):
        store.ask("routes")
    with pytest.raises(InvalidArguments):
        value_of(store.shop.send(("", "create", (NAME, "actors")))[0])
    assert store.shop.replica.objects() == {}
    store.shop = Shop(new_log())  # at the first feature level
    with pytest.raises(InvalidArguments, match="no kind 'actors'"):
        store.deploy(1)


# -- bad input ----------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "call",
    [
        ("deploy", "h", 2, {"class": "Cart"}, 1),
        ("deploy", "h", 2, {"class": "Cart", "methods": {}, "max_waiting": 0}, 1),
        *(("scale", hosts) for hosts in (0, SLOTS + 1, True, "2")),
        *(("claim", "h-1", [0, slot]) for slot in (-1, SLOTS, "0")),
        ("release", "h-1", [0, SLOTS]),
        ("join", "h-3", 0, "node", 1),
        ("remove", "h-1", 1),
        ("register", None),
        ("post", KEY, "add", "text", 0, 1),
        ("post", KEY, "add", b"", -1, 1),
        ("deliver", KEY, "add", b"", 0, -1),
        ("revive", -1),
        ("drop", "1"),
    ],
    ids=str,
)
def test_bad_arguments_change_nothing(full: Store, call: tuple[Any, ...]) -> None:
    before = full.shop.replica.digests()[NAME]
    with pytest.raises(InvalidArguments):
        full.change(*call)
    assert full.shop.replica.digests()[NAME] == before


@pytest.mark.parametrize(
    "rows",
    [
        *({kind: [("too short",)]} for kind in ROWS),
        {"replies": [("c", 0, (4, 5), (b"four",))]},
        {"replies": [("c", 0, ("4",), (b"four",))]},
        {"replies": [("c", 0, (4,), (None,))]},
        {"messages": [("visits", "increment", (1,), -1, 0)]},
    ],
    ids=str,
)
def test_a_malformed_commit_changes_nothing(full: Store, rows: dict[str, Any]) -> None:
    before = full.shop.replica.digests()[NAME]
    with pytest.raises(InvalidArguments):
        full.commit(2, **{"states": [(KEY, b"new", 1, b"")], **rows})
    assert full.shop.replica.digests()[NAME] == before


def test_a_commit_of_a_slot_that_does_not_exist_is_rejected(full: Store) -> None:
    slots = [(-1, 1, 1), (SLOTS, 1, 1)]
    accepted, *_ = full.change("commit", "h-1", slots, [(-1, KEY, b"new", 1, b"")], *[[]] * 6)
    assert accepted == []
    state, *_ = full.fetch("state", KEY)
    assert state == b"state"


@pytest.mark.parametrize(
    "request_", [(), ("state", 1), ("other",), ("epoch", SLOTS), ("mail", -1, 0)], ids=str
)
def test_a_malformed_request_is_rejected(full: Store, request_: tuple[Any, ...]) -> None:
    with pytest.raises(InvalidArguments):
        full.fetch(*request_)


# -- messages -----------------------------------------------------------------------------------


def test_a_message_must_name_a_method(store: Store) -> None:
    with pytest.raises(UnknownMethod, match="Cart has no public method 'sub', but add"):
        store.start().change("post", KEY, "sub", b"", 0, 0)


def test_delayed_and_dead_messages_count_for_the_limit(store: Store) -> None:
    store.start(max_waiting=2).post()
    store.post(delay_ms=1_000)
    store.commit(1, handled=[(1, DEAD, "an error")])
    with pytest.raises(TooManyMessages, match="of which 1 are dead"):
        store.post()
    _, full_stores = store.fetch("view", "h-1")
    assert full_stores == {NAME: 1}
    assert store.change("drop") == 1
    assert store.post() == 2
    assert store.change("deliver", KEY, "add", b"", 0, 0) == 3  # it was committed


def test_the_bytes_of_messages_are_limited(store: Store) -> None:
    store.start().change("post", KEY, "add", b"", 0, MAX_WAITING_BYTES)
    with pytest.raises(TooManyMessages):
        store.post()
    store.commit(1, handled=[(1, HANDLED, "")])
    assert store.post() == 2


def test_a_revived_message_keeps_its_id_and_starts_over(store: Store) -> None:
    store.start().post(b"rope")
    ((_, *message),), _ = store.fetch("mail", SLOT, 0)
    _, _, message_id, *_ = message
    store.commit(1, handled=[(1, DEAD, "an error")])
    # A row has the letter's id, the key, the method, the attempts, the error and the content.
    assert store.ask("dead", 10) == [(1, KEY, "add", 1, "an error", (message_id, b"rope"))]
    assert [store.change("revive", id) for id in (7, 1, 1)] == [0, 1, 0]
    assert store.fetch("mail", SLOT, 0) == ([(2, *message)], 2), "only its number is new"
    assert store.ask("backlog") == {"waiting": 1, "dead": 0, "bytes": 4, "max_waiting": 1_000}


@pytest.mark.parametrize("level", [Feature.DEATH_TIMES - 1, Feature.DEATH_TIMES])
def test_a_dead_message_records_its_time_from_its_level_on(level: int) -> None:
    store = Store(Shop(ScriptedLog()), level)
    shop, has_times = store.shop, level == Feature.DEATH_TIMES
    shop.send((REGISTRY, "messages.post", ("missing", "note", (b"",), 0, 1)))
    assert shop.replica.needs_clock() == has_times
    shop.log.append(encode_clock(WALL_MS, bytes(16)))
    store.start().post()
    store.commit(1, handled=[(1, DEAD, "an error")])
    to_actor = {1: WALL_MS + shop.replica.last_stamp}
    while not shop.replica.query(REGISTRY, "messages.dead", (1,)):
        store.wait(60_000)
    to_object = {1: WALL_MS + shop.replica.last_stamp}
    store.wait(1_000)
    twin = shop.twin()
    assert twin.query(NAME, "actors.death_times", (9, 0)) == (to_actor if has_times else {})
    assert twin.query(REGISTRY, "messages.death_times", (9, 0)) == (to_object if has_times else {})
    messages = twin._objects.messages
    for table in messages.waiting._dead, messages.stores[NAME].tables.dead:
        assert len(table[1].opaque) == 2 + has_times, "the previous release expects two items"
    assert store.ask("death_times", 9, 1) == {}


def test_a_repeating_timer_has_one_message_at_a_time(store: Store) -> None:
    store.start().commit(1, timers=[(KEY, 1, AFTER, 10, 10, "often", "add", b"")])
    for _ in range(3):
        store.wait(10)
    assert store.ask("backlog")["waiting"] == 1
    store.commit(2, handled=[(1, HANDLED, "")])
    store.wait(10)
    _, last_number = store.fetch("mail", SLOT, 0)
    assert last_number == 2


# -- reading ------------------------------------------------------------------------------------

LARGE = bytes(LOAD_BYTES // 2)


def test_a_fetch_serves_only_the_first_requests_for_large_states(store: Store) -> None:
    store.start().commit(1, states=[(KEY, LARGE, 1, b"")])
    assert len(store.ask("fetch", [("state", KEY)] * 5)) == 2
    store.commit(2, states=[(KEY, LARGE * 3, 1, b"")])
    assert len(store.ask("fetch", [("state", KEY)] * 5)) == 1


def test_messages_are_fetched_in_pages(store: Store) -> None:
    store.start()
    for _ in range(3):
        store.post(LARGE)
    for after, numbers, last in ((0, [1, 2], None), (2, [3], 3), (3, [], 3)):
        messages, found_last = store.fetch("mail", SLOT, after)
        assert [number for number, *_ in messages] == numbers
        assert found_last == last


def test_replies_are_fetched_in_pages_until_they_are_confirmed(store: Store) -> None:
    store.start()
    for number in (1, 2, 3):
        store.commit(number, replies=[("c", 0, (number,), (LARGE,))])
    for after, numbers, complete in ((0, [(1,), (2,)], False), (2, [(3,)], True)):
        mark, commits, is_complete = store.fetch("replies", "c", SLOT, after)
        assert mark == 0
        assert [call_numbers for call_numbers, _ in commits] == numbers
        assert is_complete == complete
    store.commit(4, replies=[("c", 3, (4,), (b"four",))])
    # The mark has risen to 3, only the reply to call 4 is left, and the page is the last.
    assert store.fetch("replies", "c", SLOT, 0) == (3, [((4,), (b"four",))], True)


def test_nothing_of_a_caller_is_left_after_its_session(full: Store) -> None:
    full.shop.log.append(encode_close(full.shop.session))
    machine = full.shop.replica.standard(NAME, ActorStore)
    assert machine is not None
    callers = machine._callers
    assert not (callers._sessions or callers._marks or callers._replies)
    assert machine._hosts.slots[SLOT].starts == {("", 3): 1}, "only the start of message 3 counts"


def test_keys_are_listed_in_order_and_counted(store: Store) -> None:
    keys = [encode_key(key) for key in (-1, 2, 10, "ann", "anna", "bob")]
    store.start().commit(1, states=[(key, b"state", 1, b"") for key in reversed(keys)])
    assert store.ask("keys", "", None, 4) == keys[:4]
    assert store.ask("keys", "sann", "sano", 10) == keys[3:5]
    store.commit(2, states=[("sann", b"", 1, b"")])
    assert store.ask("count", "", None) == 5
    assert store.ask("count", "s", "t") == 2


def test_an_actor_is_inspected(full: Store) -> None:
    found = full.ask("inspect", KEY)
    assert found["state"] == b"state"
    assert found["version"] == 1
    assert [name for name, *_ in found["timers"]] == ["", "often", "idle", "noon"]
    # A row has the method, the number of failed attempts and the payload.
    assert found["messages"][:2] == [("add", 1, b"failed"), ("add", 0, b"waiting")]
    assert full.ask("inspect", "sbob")["state"] is None


# -- snapshots ----------------------------------------------------------------------------------


def test_a_restored_store_continues_identically(full: Store) -> None:
    twin = full.shop.twin()
    full.wait(200)
    assert full.commit(2, handled=[(3, HANDLED, "")], starts=[("c", 4)])
    full.change("revive")
    full.join("h-3")
    full.shop.log.append(encode_close(full.shop.session))
    assert full.shop.log.replay(twin).digest() == full.shop.replica.digest()
    assert twin.query("visits", "value") == 1


def test_a_snapshot_is_not_changed_by_later_entries(full: Store) -> None:
    replica = full.shop.replica
    snapshot = replica.snapshot()
    before = replica.digest()
    full.wait(200)
    full.commit(2, states=[(KEY, b"new", 1, b"")], starts=[("c", 4)], handled=[(3, DEAD, "")])
    full.join("h-3")
    restored = Replica()
    restored.restore(pickle.loads(pickle.dumps(snapshot)))
    assert restored.digest() == before


def test_a_snapshot_without_one_of_its_parts_is_rejected(full: Store) -> None:
    snapshot: Any = pickle.loads(pickle.dumps(full.shop.replica.snapshot()))
    whole = snapshot["objects"]["actors"][NAME]
    for part in whole:
        snapshot["objects"]["actors"][NAME] = {**whole, part: None}
        with pytest.raises(InvalidSnapshot):
            Replica().restore(snapshot)


def test_alarms_are_few_survive_a_snapshot_and_clear_with_their_deployment(store: Store) -> None:
    store.deploy(1)
    for text in ("0", *map(str, range(20))):
        store.change("note_alarm", 1, text)
    copy = Replica()
    copy.restore(store.shop.replica.snapshot())
    assert copy.query(NAME, "actors.summary", ())["alarms"] == list(map(str, range(10)))
    store.deploy(1, replaces=1)
    store.change("note_alarm", 1, "late")
    assert store.ask("summary")["alarms"] == []
    store.change("note_alarm", 2, "new")
    assert store.ask("summary")["alarms"] == ["new"]


@pytest.mark.parametrize("read", [ABSENT, checksum_of(b"100", b""), checksum_of(b"1000", b"timer")])
def test_a_commit_on_another_state_is_rejected_and_asks_for_an_audit(log: Any, read: int) -> None:
    store = Store(Shop(log)).start()
    host, epoch = store.fetch("epoch", SLOT)

    def commit(number: int, checksum: int, state: bytes) -> Any:
        slots = [(SLOT, epoch, number, {KEY: checksum})]
        return store.change("commit", host, slots, [(SLOT, KEY, state, 1, b"")], *[[]] * 6)[0]

    assert commit(1, ABSENT, b"100") == commit(2, checksum_of(b"100", b""), b"1000") == [SLOT]
    needed = [store.shop.replica.needs_audit]
    assert commit(3, read, b"5") == commit(4, checksum_of(b"1000", b""), b"6") == []
    assert store.fetch("state", KEY)[0] == b"1000"
    for audit in (False, True):
        log.append(encode_pass(audit=audit))
        needed.append(store.shop.replica.needs_audit)
    assert needed == [False, True, False]
