"""`DurableList` and `DurableDict`: what they cost, their limits, and where they meet the rest."""

import copy
import gc
import pickle
import sys
from collections import namedtuple
from types import ModuleType, SimpleNamespace
from uuid import UUID

import pytest

import paxos_ray
from paxos_ray import DurableDict, DurableList
from paxos_ray.durable.collections import table
from paxos_ray.durable.host import store_client
from paxos_ray.durable.runtime.state import storing
from paxos_ray.machines.actors.turns.items import ActorItems
from tests.durable import drawn_collections, outside
from tests.support.soon import SOON_S, until

SOURCE = """
import dataclasses, threading
import paxos_ray
from paxos_ray import DurableDict, DurableList

@dataclasses.dataclass(slots=True)
class Line:
    {fields}

def run(self, code, argument=None):
    from tests.durable import outside
    scope = dict(locals(), Line=Line, List=DurableList, Dict=DurableDict, threading=threading)
    exec(code, scope, scope)
    return scope.get("result")

class Chat:
    def __init__(self):
        self.lines, self.users = DurableList(), DurableDict()
    @paxos_ray.transient
    def spare(self): return []
    def do(self, code, argument=None): return run(self, code, argument)
    def end(self): paxos_ray.context().delete()
    @paxos_ray.query
    def ask(self, code): return run(self, "result = " + code)
    @paxos_ray.query(waits=False)
    def peek(self, code): return run(self, code)

def migration(chat): run(chat, {migration!r})
"""


@pytest.fixture
def deploy(island, monkeypatch):
    def deploy(fields="text: str", migration="", **options):
        module = ModuleType("chats")
        monkeypatch.setitem(sys.modules, "chats", module)
        exec(SOURCE.format(fields=fields, migration=migration), vars(module))
        migrate = module.migration if migration else None
        return island.actors("chats", module.Chat, hosts=1, migrate=migrate, **options)

    return deploy


@pytest.fixture
def chats(deploy):
    return deploy()


@pytest.fixture
def chat(chats):
    return chats["ann"]


@pytest.fixture
def traffic(monkeypatch):
    """The number of items in each page that the store sends, and in each row that it gets."""
    seen = SimpleNamespace(read=[], written=[])
    page = ActorItems.page
    apply = ActorItems.apply

    def counted_page(*args):
        seen.read.append(len(page(*args).keys))
        return page(*args)

    def counted_apply(self, row):
        seen.written.append(len(row.keys))
        apply(self, row)

    monkeypatch.setattr(ActorItems, "page", counted_page)
    monkeypatch.setattr(ActorItems, "apply", counted_apply)
    return seen


@pytest.mark.parametrize(
    "seed", [pytest.param(n, marks=[pytest.mark.slow] * (n > 1)) for n in range(10)]
)
def test_they_are_like_a_list_and_a_dict(seed):
    drawn_collections.check(seed)


def test_a_turn_loads_and_stores_only_its_own_items(island, chat, traffic):
    chat.do("self.lines.extend({'tags': {'a', str(n)}} for n in range(10_000))")
    assert max(traffic.written) < 5_000, "they are sent in several commits"
    island.kill_hosts()
    traffic.written.clear()
    chat.do("self.lines.append(Line('a'))")
    chat.do("self.lines[-10:][-1].text += 'b'")
    assert traffic.read == [10]
    assert traffic.written == [1, 1]
    assert chat.do("result = sum(1 for _ in self.lines)") == 10_001
    assert len(traffic.read) < 12
    assert traffic.written == [1, 1]
    island.kill_hosts()
    assert chat.ask("self.lines[-1].text") == "ab"


@pytest.mark.parametrize(
    "code", ["del self.lines", "self.lines.clear()", "del self.lines[:-1]", "self.end()"]
)
def test_deleting_loads_nothing_and_frees_the_items(island, chats, chat, traffic, code):
    chat.do("self.lines.extend(range(2_000))")
    island.kill_hosts()
    assert chats.status().size_bytes > 400_000
    chat.do(code)
    assert 0 <= chats.status().size_bytes < 1_000
    assert traffic.read == []


def test_the_next_turn_does_not_wait_for_the_commit(island, chat):
    first = chat.do.remote("outside.hold('first'); self.users['a'] = 1")
    second = chat.do.remote("outside.notes.append(self.users['a'])")
    outside.wait("first")
    with island.without_quorum():
        outside.release("first")
        until(lambda: outside.notes == [1])
        assert not first.done()
    second.result(SOON_S)


def test_items_count_towards_the_cache(island, deploy):
    chats = deploy(cache_bytes=1 << 20)
    for key in range(10):
        chats[key].do("self.lines.append(bytes(200_000))")
    (service,) = island._hosts._services.values()
    until(lambda: len(service.host.turns.cache._actors) <= 5)


@pytest.mark.parametrize("code", ["self.lines[0].append(1)", "self.users.update(a=2)"])
def test_a_query_or_a_failure_changes_no_item(chat, code):
    with pytest.raises(paxos_ray.QueryWrites):
        chat.ask("self.lines.append(1)")
    chat.do("self.lines.append([]); self.users['a'] = 1")
    with pytest.raises(paxos_ray.QueryWrites):
        chat.ask(code)
    with pytest.raises(ZeroDivisionError):
        chat.do(f"self.spare; {code}; 1 / 0")
    assert chat.ask("self.lines, self.users") == ([[]], {"a": 1})


def test_a_query_that_is_overtaken_sees_one_state(chat):
    chat.do("self.lines.append(0); self.users['a'] = 0")
    change = chat.do.remote("outside.hold('turn'); self.lines[0] = self.users['a'] = 1")
    outside.wait("turn")
    query = chat.peek.remote("result = self.lines[0], outside.hold('query'), self.users['a']")
    outside.wait("query")
    outside.release("turn")
    change.result(SOON_S)
    outside.release("query")
    assert query.result(SOON_S) == (1, None, 1), "both the list and the dict have the new value"


@pytest.fixture
def rounds(monkeypatch):
    """The number of pages in each read from a host that asks for items."""
    seen = []
    fetch = store_client.query_of

    def counted(name, method, requests):
        if count := sum(kind == "items" for kind, *_ in requests):
            seen.append(count)
        return fetch(name, method, requests)

    monkeypatch.setattr(store_client, "query_of", counted)
    return seen


def test_many_items_are_fetched_in_one_round(island, chat, rounds, traffic):
    chat.do("self.lines.extend([n] for n in range(900)); self.users.update(enumerate(self.lines))")
    island.kill_hosts()
    indexes = [*range(800, 0, -8), -1, 8]
    assert chat.ask(f"self.lines.take({indexes})") == [[index % 900] for index in indexes]
    keys = [7, "nobody", 3.0, None, 899, 900, 7]
    found = chat.ask(f"self.users.get_many({keys})")
    assert list(found.items()) == [(7, [7]), (3, [3]), (899, [899])]
    assert (rounds, sum(traffic.read)) == ([101, 5], 104)
    chat.do(f"self.lines.take({indexes})[1].append('a'); self.users.get_many({keys})[3].clear()")
    assert len(rounds) == 2, "the host remembers the items, and which keys are missing"
    island.kill_hosts()
    assert chat.ask("self.lines[792], self.users[3]") == ([792, "a"], [])


def test_take_returns_more_than_the_cache_holds(island, deploy, monkeypatch):
    monkeypatch.setattr(table, "KEYS_PER_READ", 7)
    chat = deploy(cache_bytes=4_000)["ann"]
    chat.do("self.lines.extend(n if n % 4 else Line(str(n)) for n in range(50))")
    texts = chat.ask("[getattr(each, 'text', each) for each in self.lines.take(range(50))]")
    assert texts == [n if n % 4 else str(n) for n in range(50)]


def test_take_and_get_many_reject_what_is_no_index_or_list_of_keys():
    assert DurableList("ab").take(iter([])) == []
    with pytest.raises(IndexError, match="index 2 is out of range"):
        DurableList("ab").take([0, 2])
    with pytest.raises(TypeError):
        DurableList("ab").take([slice(1)])
    with pytest.raises(paxos_ray.InvalidArgument, match=r"get_many\(\['ab'\]\)"):
        DurableDict(a=1).get_many("ab")


def test_a_query_that_is_overtaken_takes_items_of_one_state(island, chat):
    chat.do("self.lines.extend([0] * 50)")
    island.kill_hosts()
    change = chat.do.remote("outside.hold('turn'); self.lines[0] = self.lines[40] = 1")
    outside.wait("turn")
    query = chat.peek.remote("result = self.lines[0], outside.hold('q'), self.lines.take([30, 40])")
    outside.wait("q")
    outside.release("turn")
    change.result(SOON_S)
    outside.release("q")
    assert query.result(SOON_S) == (1, None, [0, 1])


def test_a_random_key_reads_a_small_page_unless_its_turn_reads_many(island, chat, traffic):
    chat.do("self.lines.extend(range(2_000)); self.users.update(enumerate(self.lines))")
    island.kill_hosts()
    for code in ("self.lines[100]", "self.users[100]", "self.users[300]"):
        chat.ask(code)
    assert max(traffic.read) < 10
    chat.ask("[self.users[key] for key in range(500, 2_000, 300)]")
    assert traffic.read[-1] > 50


def test_they_leave_an_actor_as_plain_values(island, chat):
    chat.do("self.lines.append(1); self.users['a'] = 2")
    result = chat.ask("[self.lines, self.users, self.users.items()]")
    assert repr(result) == "[[1], {'a': 2}, [('a', 2)]]"
    chat.do("argument.put('all', [self.lines, self.users])", island.map("copies"))
    assert island.map("copies").get("all") == [[1], {"a": 2}]
    assert chat.do("result = type(argument)", DurableList([1])) is list


@pytest.mark.parametrize(
    ("code", "error", "text"),
    [
        ("self.users['a'] = [List()]", paxos_ray.CannotSnapshot, "cannot be nested"),
        ("self.users['a'] = threading.Lock()", paxos_ray.CannotSnapshot, "an item of"),
        ("self.users[1.5] = 1", paxos_ray.InvalidArgument, "a key of a DurableDict"),
        ("self.users['a'] = bytes(5 << 20)", paxos_ray.TooLarge, "an item of"),
        (
            "self.users |= dict.fromkeys(range(3_000), bytes(3_000))",
            paxos_ray.TooLarge,
            "several turns",
        ),
        ("self.log = ['x' * (2 << 20)]", paxos_ray.TooLarge, r"DurableList.*`self\.log`"),
    ],
)
def test_what_cannot_be_stored_changes_nothing(chat, code, error, text):
    chat.do("self.lines.append(1); self.users[0] = 0")
    with pytest.raises(error, match=text):
        chat.do(f"self.lines.append(2); {code}")
    assert chat.ask("self.lines, self.users") == ([1], {0: 0})


def test_only_the_turns_of_its_actor_can_use_a_collection(chats, chat):
    chat.do("outside.notes.append(self.lines)")
    with pytest.raises(paxos_ray.NoContext):
        outside.notes[0].append(1)
    with pytest.raises(paxos_ray.CannotSnapshot, match="its own actor"):
        chats["bob"].do("self.lines = outside.notes[0]")


def test_threads_of_a_turn_share_a_collection(island, chat):
    chat.do("self.users.update({n: bytes(9_000) for n in range(40)})")
    island.kill_hosts()
    chat.do(
        "from concurrent.futures import ThreadPoolExecutor as Pool\n"
        "list(Pool(8).map(lambda n: self.lines.append(len(self.users.pop(n))), range(40)))"
    )
    assert chat.ask("self.lines, self.users") == ([9_000] * 40, {})


def test_warnings_come_before_a_state_is_too_large(chat, caplog):
    chat.do("self.lines = self.lines[-10:]")
    assert "`self.lines` was replaced by a plain list" in caplog.text
    chat.do("self.lines.append('x' * 600_000)")
    assert "DurableDict; the largest attribute is `self.lines`" in caplog.text


def test_a_migration_converts_and_rewrites_any_number_of_items(deploy, chat, monkeypatch):
    monkeypatch.setattr(storing, "CHANGE_BYTES", 1_000)
    chat.do("self.old = [Line('a')]; self.lines.extend(Line('bc') for _ in range(50))")
    deploy("text: str; size: int")
    convert = "self.old = List(self.old)\nfor each in self.old + self.lines: "
    deploy("text: str; size: int", convert + "pass")
    with pytest.raises(paxos_ray.MigrationFailed, match=r"Line\.size"):
        chat.ask("1")
    chats = deploy("text: str; size: int", convert + "each.size = len(each.text)")
    assert chat.ask("sum(each.size for each in self.old + self.lines)") == 101
    assert repr(chats.inspect_items("ann", "old")) == "{0: Line(text='a', size=1)}"


def test_each_item_is_matched_by_its_own_fields(island, chat):
    for fields in ("a b", "b a"):
        chat.do("self.lines.append(argument)", namedtuple("Pair", fields)(a=1, b=2))
        island.kill_hosts()  # a host keeps the first class of each name
    assert chat.ask("[(each.a, each.b) for each in reversed(self.lines)]") == [(1, 2)] * 2
    assert chat.ask("[(each.a, each.b) for each in self.lines]") == [(1, 2)] * 2


def test_an_item_that_does_not_fit_new_code_is_kept(deploy, chat):
    chat.do("self.lines.append(Line('a'))")
    deploy("text: str; size: int")
    with pytest.raises(paxos_ray.MigrationFailed, match=r"an item.*Line\.size"):
        chat.ask("self.lines[0].text")
    deploy("text: str; size: int = 7")
    assert chat.ask("self.lines[0].text, self.lines[0].size") == ("a", 7)


def test_items_of_several_versions_load_in_one_turn(deploy, chat):
    chat.do("self.lines.extend([{'a': Line}, Line('a'), Line('b')])")
    deploy("text: str; size: int = 7")
    chat.do("self.lines.append(Line('c', 1)); self.lines.appendleft(Line('d', 2))")
    assert chat.ask("[getattr(each, 'size', 0) for each in self.lines]") == [2, 0, 7, 7, 1]


def test_a_collection_has_the_code_of_a_class_once(island, chats, chat):
    class Stranger:
        text = "x" * 20_000

    for _ in range(5):
        chat.do("self.users[len(self.users)] = argument", Stranger())
    island.kill_hosts()
    assert chat.ask("[len(each.text) for each in self.users.values()]") == [20_000] * 5
    assert chats.inspect("ann").collections["users"].size_bytes < 30_000
    assert list(chats.inspect_items("ann", "users")) == [0, 1, 2, 3, 4]


def test_items_are_inspected_in_pages(chats, chat):
    chat.do("self.rooms = {'hall': List('x' * 5_000 + c for c in 'abcde')}; self.users['a'] = 1")
    chat.do("self.rooms['hall'].popleft()")

    def page(**options):
        items = chats.inspect_items("ann", "rooms.hall", limit=2, **options)
        return [(index, text[-1]) for index, text in items.items()]

    assert list(chats.inspect("ann").collections) == ["lines", "users", "rooms.hall"]
    assert page() + page(after=1) + page(after=3) == list(enumerate("bcde"))
    assert page(reverse=True, after=3) == [(2, "d"), (1, "c")]
    with pytest.raises(paxos_ray.InvalidArgument, match="Available: lines, users"):
        chats.inspect_items("ann", "line")


def test_outside_an_actor_they_are_kept_in_memory():
    table = DurableDict({UUID(int=1): 0, "b/2": 1, "b/1": 2, -5: 3}, c=[4])
    assert list(table) == [-5, "b/1", "b/2", "c", UUID(int=1)]
    assert list(table.scan("b/", reverse=True)) == ["b/2", "b/1"]
    assert list(table.scan(after="b/1", reverse=True)) == [-5]
    assert None not in table
    assert table.popitem() == (UUID(int=1), 0)
    copy.deepcopy(table)["c"].append(5)
    assert pickle.loads(pickle.dumps(table)) == table == {-5: 3, "b/1": 2, "b/2": 1, "c": [4]}
    with pytest.raises(RuntimeError, match="changed size"):
        list(map(table.pop, table))
    assert repr(DurableList[int]([1])) == "DurableList([1])"
    with pytest.raises(TypeError, match="cannot inherit"):
        type("History", (DurableList,), {})


@pytest.mark.parametrize("is_migration", [False, True])
def test_a_value_that_equals_a_new_default_is_stored(deploy, chat, monkeypatch, is_migration):
    monkeypatch.setattr(storing, "CHANGE_BYTES", 1_000)
    chat.do("self.lines.extend(Line('') for _ in range(9))")
    fill = "for each in self.lines: each.size = 0"
    deploy("text: str; size: int = 0", fill * is_migration)
    assert chat.ask("self.lines[0].size") == 0
    chat.do("" if is_migration else fill)
    deploy("text: str; size: int")
    assert chat.ask("[each.size for each in self.lines]") == [0] * 9


def test_a_field_with_a_collection_is_added_and_removed(deploy, chats, chat):
    chat.do("self.first = Line('a')")
    deploy("text: str; more: list = dataclasses.field(default_factory=DurableList[int])")
    assert chat.ask("self.first.more") == []
    chat.do("self.first.more.extend(range(100))")
    deploy("text: str = ''")
    assert chat.ask("self.first.text") == "a"
    assert chats.status().size_bytes < 1_000


def test_the_hooks_of_pickle_change_no_items(deploy):
    chat = deploy("text: list\n    def __setstate__(self, s): s[1]['text'][0] += 1")["ann"]
    with pytest.raises(paxos_ray.CannotSnapshot, match="__setstate__"):
        chat.do("self.first = Line(List([0]))")
    getstate = (
        "def __getstate__(self): return None, {'text': __import__('copy').deepcopy(self.text)}"
    )
    deploy(f"text: list\n    {getstate}")
    chat.do("self.first = Line(List([0]))")
    assert chat.ask("self.first.text") == [0]


def test_items_are_freed_without_the_garbage_collector(chats, chat):
    chat.do("outside.notes.append(__import__('weakref').ref(self.lines._lock))")
    gc.disable()
    try:
        chats.delete("ann")
        until(lambda: outside.notes[0]() is None)
    finally:
        gc.enable()


def test_a_cancelled_migration_has_not_failed(deploy, chat):
    chat.do("self.lines.append(1)")
    chats = deploy(migration="outside.hold('migration'); self.lines[0]")
    chat.do.remote("")
    outside.wait("migration")
    chats.cancel("ann")
    outside.release("migration")
    until(lambda: not any(host.abandoned for host in chats.activity().values()))
    assert chats.status().failed_migrations == ()


def test_a_class_that_is_recreated_is_stored_once(chats, chat):
    def size():
        chat.do("self.users[0] = type('Row', (), {'__module__': 'chats'})()")
        return chats.inspect("ann").collections["users"].size_bytes

    assert size() == size() == size()


def test_a_result_that_is_too_large_is_not_loaded_whole(island, chat, traffic, monkeypatch):
    monkeypatch.setattr("paxos_ray.durable.calling.large_values.LARGE_BYTES", 4 << 20)
    chat.do("")
    chat.do("self.users.update((n, bytes(2_000)) for n in range(6_000))")
    island.kill_hosts()
    with pytest.raises(paxos_ray.TooLarge):
        chat.ask("self.users")
    assert sum(traffic.read) < 4_000


def test_silent_differences_from_a_list_get_warnings(deploy, chat, caplog):
    chat.do("self.last = Line('a'); self.lines.append(self.last)")
    assert "`self.last` is also an item" in caplog.text
    deploy(migration="self.lines = [each for each in self.lines]")["ann"].do("")
    assert "`self.lines` was replaced by a plain list" in caplog.text


def test_an_object_that_is_stored_as_two_items_warns(chat, caplog):
    chat.do("self.lines.extend([None, None, 'a', 'a', len, len, Line('a'), Line('b')])")
    chat.do("self.lines.reverse(); self.lines.insert(0, []); self.users[1] = self.lines.pop(0)")
    chat.do("self.users[2] = self.users.pop(1)")
    assert "several items" not in caplog.text
    chat.do("self.lines.append(self.users[2])")
    assert "the same list is stored as several items" in caplog.text


def test_the_repr_and_equal_keys_match_plain_values():
    assert f"{DurableList(range(200))}" == f"{list(range(200))}"
    assert list(map(DurableDict({1: "a"}).get, (1.0, True, 1.5, "1"))) == ["a", "a", None, None]
