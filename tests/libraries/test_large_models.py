"""The memory of torch, pandas and Arrow values is stored as chunks, and is loaded unchanged."""

import pytest

from paxos_ray import QueryWrites, testing
from paxos_ray.durable.states import state_reducer
from tests.durable.boxes import MB, Box, Traffic
from tests.released import models
from tests.released.groups import resume

pytest.importorskip("pandas")
pytest.importorskip("pyarrow")
torch = pytest.importorskip("torch")

pytestmark = pytest.mark.slow


@pytest.fixture
def island():
    with testing.island() as island:
        yield island


@pytest.fixture
def traffic(monkeypatch):
    return Traffic(monkeypatch)


@pytest.fixture
def boxes(island):
    return island.actors("boxes", Box, hosts=1)


@pytest.mark.parametrize(
    ("make", "change", "shown"),
    [
        ("torch.arange(MB)", "self.it[9] = 0", "Tensor(shape=(1048576,), dtype='int64')"),
        ("torch.ones(MB, dtype=torch.bfloat16)", "self.it[9] = 0", "dtype='bfloat16'"),
        ("torch.ones(MB).to(torch.float8_e5m2)", "self.it[9] = 0", "dtype='float8_e5m2'"),
        ("torch.ones(1_000, 1_000).t()[1:]", "self.it[9, 9] = 0", "shape=(999, 1000)"),
        ("torch.ones(MB // 4).to_sparse()", "self.it.values()[9] = 2", "shape=(262144,)"),
        ("pd.DataFrame(np.ones((MB // 4, 4)))", "self.it.iat[9, 2] = 0", "shape=(262144, 4)"),
        (
            "pd.DataFrame({'a': 1.0, 'b': 'text'}, pd.date_range('2020', periods=99_000))",
            "self.it.iat[9, 0] = 0",
            "shape=(99000, 2)",
        ),
        ("pd.Series(1.0, np.arange(MB) ** 2)", "self.it.iat[9] = 0", "shape=(1048576,)"),
        (
            "pa.table({'a': np.arange(MB)})",
            "self.it = self.it.append_column('b', pa.nulls(MB))",
            "Table(shape=(1048576, 2))",
        ),
    ],
)
def test_a_small_change_stores_one_chunk(island, traffic, boxes, make, change, shown):
    box, expected = boxes["a"], Box()
    box.run(f"self.it = {make}")
    island.kill_hosts()
    assert traffic.chunks_of(box, change) <= 1
    island.kill_hosts()
    expected.run(f"self.it = {make}; {change}")
    if "torch" in make:
        described = "str(self.it), self.it.to_dense().float().flatten()[:20_000].tolist()"
        assert box.get(described) == expected.get(described)
    else:
        box.run(f"stored = self.it; self.it = {make}; {change}; assert stored.equals(self.it)")
    assert shown in repr(boxes.inspect("a").attributes)


MODEL = """
torch.manual_seed(0)
self.model = torch.nn.Sequential(
    torch.nn.Embedding(2_000, 64), torch.nn.LayerNorm(64), torch.nn.Linear(64, 2_000)
)
self.model[2].weight = self.model[0].weight
self.row = self.model[0].weight.detach()[1]
self.optimizer = torch.optim.Adam(self.model.parameters())
self.generator = torch.Generator().manual_seed(1)
"""
BACKWARD = "self.model(torch.randint(2_000, (8,), generator=self.generator)).std().backward()"
STEP = "self.optimizer.step(); self.optimizer.zero_grad()"
WEIGHTS = "[each.detach().numpy().tobytes() for each in (*self.model.parameters(), self.row)]"


def test_training_with_tied_weights_matches_a_plain_object_bit_for_bit(island, traffic, boxes):
    box, expected = boxes["a"], Box()
    assert traffic.chunks_of(box, MODEL) == 8  # the tied weights are stored once
    expected.run(MODEL)
    for code in (BACKWARD, BACKWARD, STEP) * 2:
        with pytest.raises(ValueError, match="on purpose"):
            box.fail(code)
        box.run(code)
        expected.run(code)
        island.kill_hosts()
    assert box.get(WEIGHTS) == expected.get(WEIGHTS)
    assert box.get("self.model[2].weight is self.model[0].weight")


def test_the_tensors_that_a_release_stored_are_read(island):
    expected = models.Model()
    expected.fill("torch")
    assert resume(island, models.FILE, models.Model)["torch"].read() == expected.read()


def test_a_sparse_tensor_does_not_break_torch_load(boxes, tmp_path):
    torch.save(torch.ones(2), tmp_path / "saved")
    boxes["a"].run("self.it = torch.ones(MB // 8).to_sparse()")
    for _ in range(3):  # a host has several threads
        assert boxes["a"].get(f"torch.load({str(tmp_path / 'saved')!r}).tolist()") == [1, 1]


def test_frames_that_share_memory_still_copy_on_write(island, boxes):
    boxes["a"].run("self.it = pd.DataFrame(np.ones((9, 2))); self.first = self.it[:2]")
    island.kill_hosts()
    boxes["a"].run("self.it.iat[0, 0] = 2")
    assert boxes["a"].get("self.first.iat[0, 0]") == 1


def test_a_loaded_tensor_can_be_resized(island, boxes):
    boxes["a"].run("self.it = torch.ones(MB); self.empty = torch.ones(0)")
    island.kill_hosts()
    boxes["a"].run("self.it.resize_(2 * MB).fill_(2); self.empty.resize_(1).fill_(3)")
    island.kill_hosts()
    assert boxes["a"].get("self.it.sum().item(), self.empty.item()") == (4 * MB, 3)


def test_a_tensor_that_its_owner_changes_on_load_is_not_changed_by_the_test_load(island):
    class Doubles:
        def __init__(self):
            self.tensors = [torch.ones(size) for size in (1, 16_000, 1_000, MB)]

        def __setstate__(self, state):
            self.tensors = [tensor.mul_(2) for tensor in state["tensors"]]

        def firsts(self):
            return [tensor[0].item() for tensor in self.tensors]

    actor = island.actors("doubles", Doubles)["a"]
    assert actor.firsts() == actor.firsts() == [1] * 4


COLUMNS = {
    "numbers": "np.arange(100_000)",
    "strings": "[f'the row with number {n}' for n in range(100_000)]",
    "nulls": "[n if n % 3 else None for n in range(100_000)]",
    "lists": "[[n, n] for n in range(100_000)]",
    "structs": "[{'a': n, 'b': str(n)} for n in range(100_000)]",
    "views": "pa.array([f'the row with number {n}' for n in range(100_000)], pa.string_view())",
    "dictionary": "pa.array(['ab'[n % 2] for n in range(100_000)]).dictionary_encode()",
}


@pytest.mark.parametrize("start", [0, 50_001])
@pytest.mark.parametrize("column", COLUMNS)
def test_a_slice_of_an_arrow_table_stores_only_its_rows(island, traffic, boxes, column, start):
    box, expected = boxes["a"], Box()
    code = f"self.it = pa.table({{'a': {COLUMNS[column]}}}).slice({start}, 10)"
    assert traffic.chunks_of(box, code) == 0
    assert boxes.inspect("a").state_bytes < 2_000
    assert box.get("len(self.it)") == 10
    island.kill_hosts()
    expected.run(code)
    # Once Ray has started, its own pickler handles a returned table, and rejects string views.
    assert box.get("self.it.schema, self.it.to_pylist()") == (
        expected.it.schema,
        expected.it.to_pylist(),
    )


def test_a_slice_in_a_collection_stores_only_its_rows(boxes):
    rows = "pa.table({'a': np.arange(MB)})[5:15]"
    boxes["a"].run(f"import paxos_ray; self.items = paxos_ray.DurableList([{rows}])")
    assert boxes.inspect("a").collections["items"].size_bytes < 2_000


def test_a_slice_that_was_stored_whole_answers_queries(island, boxes, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(state_reducer, "reduce_arrow_slice", lambda _: None)
        boxes["a"].run("self.it = pa.table({'a': np.arange(1_000)})[5:7]")
    assert boxes.inspect("a").state_bytes > 8_000
    island.kill_hosts()
    assert boxes["a"].get("self.it.to_pydict()") == {"a": [5, 6]}


@pytest.mark.parametrize("rows", [10, 30_000])
def test_a_query_may_fill_the_caches_of_a_frame(island, boxes, rows):
    box = boxes["a"]
    box.run(
        f"times = pd.date_range('2020', periods={rows}, freq='s')\n"
        "counts = pd.array(range(len(times)), dtype='Int64')\n"
        "self.it = pd.DataFrame({'at': times, 'age': times - times[0], 'count': counts}, times)"
    )
    for read in "self.it.iloc[3]", "self.it.loc[self.it.index[3]]", "self.it.values", "self.it":
        island.kill_hosts()
        assert "2020" in box.get(f"repr({read})")
    with pytest.raises(QueryWrites):
        box.get("self.it.iloc.__setitem__((3, 2), 0)")


@pytest.mark.parametrize("kind", ["csr_array", "csc_matrix"])
def test_a_query_may_check_the_format_of_a_sparse_matrix(boxes, kind):
    pytest.importorskip("scipy.sparse")
    box = boxes["a"]
    box.run(f"from scipy import sparse; self.it = sparse.{kind}(np.eye(5))")
    assert box.get("self.it.sum(), self.it.max(), self.it.has_sorted_indices") == (5, 1, True)
    with pytest.raises(QueryWrites):
        box.get("self.it.data.fill(2)")


def test_a_table_is_not_stored_in_the_private_format_of_ray(boxes, monkeypatch):
    import pyarrow
    from ray._private.arrow_serialization import _arrow_table_reduce
    from ray.cloudpickle import CloudPickler

    monkeypatch.setitem(CloudPickler.dispatch, pyarrow.Table, _arrow_table_reduce)  # as `init` does
    boxes["a"].run("self.it = pa.table({'a': np.arange(MB)}).slice(5, 10)")
    found = boxes.inspect("a")
    assert repr(found.attributes) == "{'it': Table(shape=(10, 1))}"
    assert found.state_bytes + found.buffer_bytes < 5_000
