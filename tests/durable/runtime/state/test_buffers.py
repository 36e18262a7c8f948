"""Arrays and large bytes are stored as chunks, and a turn stores only those that it changed."""

import copy
import random
from contextlib import contextmanager

import pytest

import paxos_ray
from paxos_ray import (
    IslandFull,
    MigrationFailed,
    QueryWrites,
    TooLarge,
    check_runs,
    testing,
)
from paxos_ray.durable.data.buffer_index import BUFFERS, CHUNK_BYTES, BufferIndex, chunk_key
from paxos_ray.durable.states import state_splitting
from paxos_ray.durable.states.state_buffers import Buffers
from paxos_ray.machines.actors.schema.item_rows import END, ItemsPage, StoredItem
from paxos_ray.machines.actors.turns import items as stored_items
from paxos_ray.testing.local import server
from tests.durable.boxes import MB, Box, Traffic, noise
from tests.durable.runs import reaches

np = pytest.importorskip("numpy")


@pytest.fixture
def traffic(monkeypatch):
    return Traffic(monkeypatch)


@pytest.fixture
def boxes(island):
    return island.actors("boxes", Box, hosts=1)


@pytest.fixture
def box(boxes):
    box = boxes["a"]
    box.run("self.array = noise(2 * MB); self.array[0] = 1")
    return box


@pytest.fixture
def stored_bytes(monkeypatch):
    """Return a function that returns how many bytes of chunks the store has."""
    stores = []
    apply = stored_items.ActorItems.apply

    def noted(items, row):
        stores.append((items, row.key))
        apply(items, row)

    monkeypatch.setattr(stored_items.ActorItems, "apply", noted)
    return lambda: stores[-1][0].size(stores[-1][1], BUFFERS) if stores else 0


def test_a_change_stores_only_its_chunks(island, traffic, box):
    assert traffic.chunks_of(box, "self.array[MB] += 1") == 1
    assert traffic.chunks_of(box, "self.name = 'x'") == 0
    island.kill_hosts()
    assert box.get("np.flatnonzero(self.array != noise(2 * MB)).tolist()") == [0, MB]
    assert traffic.chunks_of(box, "self.array[-1] += 1") == 1


@pytest.mark.parametrize(
    "value",
    [
        "noise(2 * MB).tobytes()",
        "bytearray(noise(2 * MB))",
        "noise(1 << 16).tobytes()",
        "{'a': [noise(MB, seed).tobytes() for seed in range(2)], 'b': 'x' * 70_000}",
        "[noise(MB).tobytes()] * 2",
        "np.asfortranarray(noise(2 * MB).reshape(-1, 4))",
        "noise(2 * MB).reshape(-1, 4, 2).transpose(1, 0, 2)",
        "noise(4 * MB)[::2]",
        "noise(2 * MB).view('datetime64[s]')",
        "noise(2 * MB).view([('a', 'u1'), ('b', 'u1')])",
        "np.frombuffer(noise(2 * MB).tobytes(), np.uint8)",
        "np.ma.array(noise(MB), mask=noise(MB) > 9)",
        "[noise(4_000, seed)[::2] for seed in range(600)]",
        "[np.zeros(0), noise(2 * MB), np.zeros(())]",
    ],
)
def test_each_kind_of_value_is_loaded_as_pickle_would_load_it(island, boxes, value):
    boxes["a"].run(f"self.value = {value}")
    island.kill_hosts()
    dumps, loads = "__import__('pickle').dumps", "__import__('pickle').loads"
    expected = f"{loads}({dumps}({value}, 5))"
    assert boxes["a"].get(f"{dumps}(self.value, 5) == {dumps}({expected}, 5)")
    found = boxes.inspect("a")
    assert found.state_bytes < 200_000
    assert repr(copy.deepcopy(found.attributes))


@pytest.mark.parametrize("size", [12, 120_000])
def test_views_of_a_stored_array_stay_views(island, boxes, size, caplog):
    make = f"""
flat = np.zeros({size})
self.layers = [flat[4:].reshape(2, -1).T, flat[::-3], flat[1:3].view('u1'), flat[:0]]
self.fixed, self.flat, self.other = np.broadcast_to(flat[:2], (2, 2)), flat, np.ones(9)[:2]
"""
    shown = "[(a.sum(), a.shape, a.flags.writeable) for a in (*self.layers, self.fixed, self.flat)]"
    box, plain = boxes["a"], Box()
    for code in make, "self.flat += 1", "self.layers[0][1] = 5; self.layers[1] *= 2":
        box.run(code)
        plain.run(code)
        island.kill_hosts()
        assert box.get(shown) == box.peek(shown) == plain.get(shown)
    assert "share memory" not in caplog.text
    fixed = boxes.inspect("a").attributes["fixed"]
    assert (fixed.shape if size == 12 else fixed.fields["shape"]) == (2, 2)


def test_a_small_state_stays_one_pickle(traffic, boxes):
    assert traffic.chunks_of(boxes["a"], "self.array = noise(60_000); self.b = bytes(60_000)") == 0
    assert (boxes.inspect("a").attributes["array"] == noise(60_000)).all()


@pytest.mark.parametrize("is_reloaded", [False, True])
@pytest.mark.parametrize(
    ("size", "change", "chunks"),
    [
        (1 << 17, "self.all.append(noise(1 << 17, 99))", 2),
        (1 << 17, "self.all.pop(); self.all.insert(3, noise(1 << 17, 99))", 2),
        (1 << 17, "del self.all[3]", 0),
        (1 << 17, "self.all.reverse()", 0),
        (1 << 17, "self.all[3] = np.append(self.all[3], np.uint8(1))", 1),
        (1 << 17, "self.all[3] = self.all[3][:70_000].copy()", 1),
        (1 << 17, "for n in range(20): self.all[n] = self.all[n].copy()", 0),
        (2_000, "self.all.append(noise(2_000, 9_999))", 2),
        (2_000, "del self.all[500]", 1),
        (2_000, "self.all[500][0] += 1", 1),
        (2_000, "self.all = deque([each.copy() for each in self.all])", 0),
    ],
)
def test_buffers_are_matched_by_identity_and_then_by_position(
    island, traffic, boxes, size, change, chunks, is_reloaded
):
    count = 20 if size > CHUNK_BYTES else 1_000
    box, expected = boxes["a"], Box()
    fill = f"self.all = deque([noise({size}, seed) for seed in range({count})], {count})"
    box.run(fill)
    if is_reloaded:
        island.kill_hosts()
    assert traffic.chunks_of(box, change) <= chunks
    island.kill_hosts()
    expected.run(f"{fill}\n{change}")
    contents = "[each.tobytes() for each in self.all]"
    assert box.get(contents) == expected.get(contents)


@pytest.mark.parametrize(
    ("sizes", "removal"),
    [("[2_000] * 2_000", "self.all = self.all[::20]"), ("[1_000, 65_000] * 40", "pass")],
)
def test_small_arrays_never_fill_many_tiny_chunks(island, traffic, boxes, sizes, removal):
    box, expected = boxes["a"], Box()
    fill = f"self.all = [noise(size, seed) for seed, size in enumerate({sizes})]"
    change = "for each in self.all:\n if len(each) < 9_000: each += 1"
    box.run(fill)
    box.run(removal)
    assert traffic.chunks_of(box, change) <= 4
    island.kill_hosts()
    expected.run(f"{fill}\n{removal}\n{change}")
    contents = "[each.tobytes() for each in self.all]"
    assert box.get(contents) == expected.get(contents)


@pytest.mark.slow
def test_50_000_small_arrays_are_packed(island, traffic, boxes):
    box = boxes["a"]
    fill = "self.all = deque([np.full(16, n) for n in range(50_000)], 50_000)"
    assert traffic.chunks_of(box, fill) <= 50_000 * 128 // CHUNK_BYTES + 1
    assert traffic.chunks_of(box, "self.all.append(np.full(16, 50_000))") <= 2
    island.kill_hosts()
    assert box.get("bool((np.stack(self.all).T == np.arange(1, 50_001)).all())")


@pytest.mark.parametrize("seed", range(3))
def test_random_changes_match_a_plain_object(island, stored_bytes, boxes, seed):
    generator = random.Random(seed)
    box, expected = boxes["a"], Box()
    box.run("self.all = []")
    expected.run("self.all = []")
    sizes = 0, 9, 30_000, 40_000, CHUNK_BYTES - 1, CHUNK_BYTES, CHUNK_BYTES + 1, 200_000
    contents = "[(type(each), bytes(each)) for each in self.all]"
    for step in range(40):
        kind = generator.choice(("", "", "bytes", "bytearray"))
        new = f"{kind}(noise({generator.choice(sizes)}, {step % 5}))"
        at = generator.randrange(len(expected.all) + 1)
        code = generator.choice(
            (
                f"self.all[{at}:{at}] = {new}, {new}",
                f"self.all[{at}:{at + 1}] = [{new}]",
                f"del self.all[{at}:{at + 2}]",
                "self.all.reverse()",
                f"for each in self.all[{at}:]:\n if type(each) is np.ndarray: each[-1:] += 1",
            )
        )
        if generator.random() < 0.2:
            with pytest.raises(ValueError, match="on purpose"):
                box.fail(code)
            continue
        box.run(code)
        expected.run(code)
        if generator.random() < 0.3:
            island.kill_hosts()
        assert box.get(contents) == expected.get(contents)
        assert stored_bytes() <= sum(len(each) + 1_000 for each in expected.all)
    box.run("self.all = []")
    assert stored_bytes() == 0


@pytest.mark.parametrize("value", ["noise(MB)", "noise(1 << 16).view('datetime64[s]')"])
def test_a_rollback_uses_the_hosts_copy_and_never_changes_it(island, traffic, boxes, value):
    box = boxes["a"]
    box.run(f"self.array = {value}")
    island.kill_hosts()
    for _ in range(3):
        with pytest.raises(ValueError, match="on purpose"):
            box.fail("self.array[:] = 0")
        assert box.get(f"self.array.tobytes() == {value}.tobytes()")
    assert traffic.reads == 1


class Cached(Box):
    @paxos_ray.transient
    def cache(self):
        return 1


def test_a_failed_turn_that_changed_only_a_buffer_is_undone_despite_transients(island):
    box = island.actors("boxes", Cached)["a"]
    box.run("self.array = np.zeros(MB); self.cache")
    with pytest.raises(ValueError, match="on purpose"):
        box.fail("self.array[0] = 1")
    assert box.get("self.array[0]") == 0


@pytest.mark.parametrize("method", ["get", "peek"])
def test_a_query_that_changes_only_a_buffer_is_refused(box, method):
    with pytest.raises(QueryWrites):
        getattr(box, method)("self.array.fill(0)")
    assert box.get("self.array[0]") == 1


def test_a_run_and_its_queries_use_the_hosts_copy(island, traffic, boxes, box):
    run = box.later.start("self.array[0] = 2")
    reaches(run, "waiting")
    assert (box.get("self.array[0]"), box.live("self.array[0]"), traffic.reads) == (1, 2, 0)
    island.kill_hosts()
    assert [box.get("self.array[0]"), box.get("self.array[0]")] == [1, 1]
    assert box.live("self.array[0]") == 2
    run.signal("go", False)
    run.result()
    assert traffic.reads == 1
    island.kill_hosts()
    assert box.get("self.array[0]") == 2


def test_a_failed_run_leaves_the_buffers_unchanged(box):
    run = box.later.start("self.array[0] = 2")
    run.signal("go", True)
    with pytest.raises(ValueError, match="on purpose"):
        run.result()
    assert box.get("self.array[0]") == 1


def test_an_actor_that_is_larger_than_the_cache_stays_loaded(island, traffic):
    boxes = island.actors("boxes", Box, hosts=1, cache_bytes=MB)
    boxes["a"].run("self.array = noise(2 * MB)")
    for number in range(3):
        island.advance(1_000)
        boxes[number].run("self.small = 1")
        boxes["a"].run(f"self.array[0] = {number}")
    reaches(boxes["a"].later.start("self.array[0] = 9"), "waiting")
    assert (boxes["a"].live("self.array[0]"), traffic.reads) == (9, 0)


def test_more_buffers_than_the_limit_are_refused(box, monkeypatch):
    monkeypatch.setattr(state_splitting, "MAX_BUFFER_BYTES", 3 * MB)
    for value in "noise(2 * MB)", "bytes(2 * MB)":
        with pytest.raises(TooLarge, match=r"undone.* 3,145,728 bytes\. Spread them"):
            box.run(f"self.array[0] = 2; self.more = {value}")
    box.run("self.more = noise(MB)")
    assert box.get("self.array[0]") == 1


def test_the_advice_for_a_large_pickle_does_not_blame_a_buffer(box):
    with pytest.raises(TooLarge, match=r"largest attribute is `self\.text`") as raised:
        box.run("self.text = 'x' * MB")
    assert "feature level" not in str(raised.value)


def test_buffers_count_toward_the_quota():
    with testing.island(quota_bytes=3 * MB) as island:
        box = island.actors("boxes", Box)["a"]
        box.run("self.all = [noise(MB)]")
        with pytest.raises(IslandFull):  # noqa: PT012 - the island notices after some write
            for _ in range(10):
                box.run("self.all.append(noise(MB))")
                island.advance(1_000)
        box.run("self.all[0][0] += 1")
        box.run("del self.all[1:]")


def test_below_their_feature_level_buffers_stay_in_the_pickle(monkeypatch, traffic):
    monkeypatch.setattr(server, "LEVEL", 22)
    with testing.island() as island:
        boxes = island.actors("boxes", Box)
        assert traffic.chunks_of(boxes["a"], "self.a = noise(99_000); self.b = bytes(99_000)") == 0
        assert boxes.inspect("a").attributes["b"] == bytes(99_000)
        with pytest.raises(TooLarge, match="feature level 23"):
            boxes["a"].run("self.a = noise(2 * MB)")


@pytest.mark.parametrize("remove", ["delete", "erase"])
def test_removing_an_actor_removes_its_chunks(stored_bytes, boxes, box, remove):
    assert stored_bytes() >= 2 * MB
    getattr(boxes, remove)("a")
    assert stored_bytes() == 0
    box.run("self.array = noise(MB)")
    assert MB <= stored_bytes() < 2 * MB


class Grid(np.ndarray):
    pass


def test_inspection_describes_a_small_array_of_a_users_class(island):
    class Board:
        def make(self):
            self.grid = np.zeros(3).view(Grid)

    boards = island.actors("boards", Board)
    boards[1].make()
    assert "shape=(3,)" in repr(boards.inspect(1).attributes)


def test_inspection_does_not_read_buffers(traffic, boxes, box):
    box.run("self.blob = bytes(MB); self.grid = np.ones((2, 3, MB // 8)).transpose(1, 2, 0)")
    box.run("self.small = np.arange(2)")
    assert repr(boxes.inspect("a").attributes) == (
        "{'array': ndarray(shape=(2097152,), dtype='uint8'), 'blob': bytes(size=1048576), "
        "'grid': ndarray(shape=(3, 131072, 2), dtype='float64'), 'small': array([0, 1])}"
    )
    assert traffic.reads == 0


class Doubles:
    """Changes its array in place whenever it is loaded."""

    def __init__(self):
        self.array = np.ones(MB // 8)

    def __getstate__(self):
        return {"array": self.array}

    def __setstate__(self, state):
        self.array = state["array"]
        self.array *= 2

    def first(self):
        return self.array[0]


def test_the_test_load_does_not_change_the_actor(island):
    actor = island.actors("doubles", Doubles)["a"]
    assert [actor.first(), actor.first()] == [1, 1]


def test_collections_and_buffers_change_together(island, box):
    box.run("import paxos_ray; self.items = paxos_ray.DurableList([1]); self.array[0] = 2")
    island.kill_hosts()
    box.run("self.items.append(2)")
    island.kill_hosts()
    assert box.get("list(self.items), self.array[0]") == ([1, 2], 2)


MIGRATED = """
import numpy as np

class Model:
    def __init__(self):
        self.weights = np.zeros(100_000)

    def touch(self):
        return {release}

    @paxos_ray.query
    def first(self):
        return self.weights[0], self.weights[-1]

    @workflow(pinned=True)
    async def wait(self):
        await context().receive("go")

def randomize(model):
    model.weights[0] = np.random.default_rng().random()
    assert {release} != 3
"""


def test_a_migration_of_buffers_is_stored_as_queries_saw_it(island, program, caplog):
    old, new = (program(MIGRATED.format(release=release)) for release in (1, 2))
    run = island.actors("models", old.Model, hosts=1)["a"].wait.start()
    reaches(run, "waiting")
    model = island.actors("models", new.Model, migrate=new.randomize)["a"]
    seen = model.first()
    assert seen == model.first() != (0, 0)
    assert "produces different results" in caplog.text
    run.signal("go")
    run.result()
    model.touch()
    stored = model.first()
    island.kill_hosts()
    assert model.first() == stored == seen


def test_a_failed_migration_leaves_the_buffers_unchanged(island, program):
    old, new = (program(MIGRATED.format(release=release)) for release in (1, 3))
    island.actors("models", old.Model, hosts=1)["a"].touch()
    with pytest.raises(MigrationFailed):
        island.actors("models", new.Model, migrate=new.randomize)["a"].touch()
    assert island.actors("models", old.Model, downgrade=True)["a"].first() == (0, 0)


def test_a_check_of_new_code_replays_a_run_with_its_buffers(island, program):
    source = MIGRATED.replace("(pinned=True)", "").replace("await", "self.weights[0] or await")
    models = island.actors("models", program(source.format(release=1)).Model, hosts=1)
    reaches(models["a"].wait.start(), "waiting")
    same, changed = (program(source.format(release=release)) for release in (2, 3))
    assert not check_runs(models, same.Model).problems
    assert check_runs(models, changed.Model, migrate=changed.randomize).problems


def test_a_missing_chunk_is_noticed():
    index = BufferIndex(bytes(16), segments=(1,), sizes=(CHUNK_BYTES + 1,), writable=b"\1")
    page = ItemsPage("", END, [chunk_key(1)], [StoredItem(1, bytes(CHUNK_BYTES))])
    with pytest.raises(LookupError, match="missing a part"):
        Buffers.read(index, lambda _: page)


def test_the_host_keeps_no_view_of_an_actors_memory(box):
    box.run("self.bytes = bytearray(MB)")
    box.run("self.bytes += b'x'")  # a view would forbid this
    box.run("import weakref; old = weakref.ref(self.array); del self.array; assert old() is None")


@contextmanager
def embedded(storage, **options):
    island = paxos_ray.embed("boxes", storage=storage, **options)
    try:
        yield island
    finally:
        island.shutdown()


@pytest.mark.slow
def test_buffers_survive_a_restart_and_a_backup(tmp_path):
    with embedded(tmp_path / "old") as island:
        box = island.actors("boxes", Box)["a"]
        box.run("self.array = noise(20 * MB)")
        box.run("self.array += 1")
        box.run("self.array[0] += 1")
        island.backup(tmp_path / "backup")
    restore = {"from_backup": tmp_path / "backup", "hold": False}
    for folder, options in ("old", {}), ("new", restore):
        with embedded(tmp_path / folder, **options) as island:
            box = island.actors("boxes", Box)["a"]
            assert box.get("np.flatnonzero(self.array != noise(20 * MB) + 1).tolist()") == [0]
