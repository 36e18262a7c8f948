"""Equal values of torch, pyarrow, polars and pandas have equal digests, and others have not."""

import pickle
from dataclasses import dataclass
from datetime import date
from decimal import Decimal
from typing import Any

import pydantic
import pytest

import paxos_ray
from paxos_ray.durable.workflows import journal
from paxos_ray.durable.workflows.replay.field_digests import ARRAYS, FieldReader
from paxos_ray.machines.classes.call_digest import call_digest, content_digest
from paxos_ray.machines.level import LEVEL, Feature
from paxos_ray.machines.user_code.digests.structural_digest import result_size, structural_digest
from tests.durable import outside
from tests.durable.conftest import island  # noqa: F401 - a fixture
from tests.durable.orders import deploy, start  # noqa: F401 - fixtures
from tests.durable.runs import reaches
from tests.support.soon import SOON_S, until

# ruff: noqa: F811 - the fixtures

torch = pytest.importorskip("torch")
arrow = pytest.importorskip("pyarrow")
polars = pytest.importorskip("polars")
pandas = pytest.importorskip("pandas")

pytestmark = [
    pytest.mark.slow,
    pytest.mark.filterwarnings("ignore::paxos_ray.testing.UnheardError", "ignore::UserWarning"),
]


@dataclass
class Batch:
    data: Any


class Request(pydantic.BaseModel):
    data: Any


class Tagged(torch.Tensor):
    pass


def digest(value):
    return content_digest("", ([], {}), (value,), {})


def assert_told_apart(groups):
    """The values of each group are equal, and values from different groups are not."""
    for group in groups:
        assert len(set(map(digest, group))) == 1, group
    assert len({digest(group[0]) for group in groups}) == len(groups)


def tensors(number):
    grid = torch.tensor([[0.0, 1.0], [2.0, number]])
    for name in ("float32", "bfloat16", "float16", "int32", "uint16", "float8_e4m3fn", "cfloat"):
        yield grid.to(getattr(torch, name))
    yield from (grid.reshape(4), grid[1, 1], grid == 3, torch.empty(0, number))
    yield from (grid.to_sparse(), grid.to_sparse_csr(), torch.nn.Parameter(grid))
    yield torch.quantize_per_tensor(grid, 0.5, 0, torch.qint8)
    yield torch.nested.nested_tensor([grid[0], grid[1, 1:]])
    yield torch.empty(number, device="meta")
    yield from ([grid], {"a": grid}, Batch(grid), Request(data=[Batch(grid)]))
    tagged = torch.ones(1).as_subclass(Tagged)
    tagged.tag = number
    yield tagged
    torch.manual_seed(number)
    yield torch.nn.Linear(2, 2)


def test_tensors_count_by_their_items():
    pairs = [zip(tensors(number), tensors(number), strict=True) for number in (3, 4)]
    assert_told_apart([*pairs[0], *pairs[1]])


def test_the_memory_of_a_tensor_does_not_count():
    grid = torch.arange(6).reshape(2, 3)
    views = [grid.T.contiguous().T, torch.arange(-3, 9).reshape(4, 3)[1:3]]
    complex_views = [torch.tensor([1j]).conj(), torch.tensor([complex(0, -1)])]
    groups = [[grid, pickle.loads(pickle.dumps(grid)), *views], complex_views]
    assert_told_apart([*groups, [torch.ones(1).expand(3), torch.ones(3)]])


def test_replicas_agree_about_a_tensor_and_know_its_size():
    first, second = torch.ones(1_000), torch.ones(1_000)
    assert structural_digest(first) == structural_digest(second) != structural_digest(first + 1)
    assert result_size(first) > 4_000


ROWS = [
    ([1, None, 2], [1, 2, None], [1, 0, 2], [1, None, 3], [1.5, None, 2.0], [None], [None, None]),
    ([True, None, False], [True, None, True], [date(2020, 1, 1)], [date(2020, 1, 2)]),
    (["a", "bc", None], ["ab", "c", None], ["", None], [b"a", b"bc", None], ["long" * 9]),
    ([[1], [], None, [2, None]], [[1], None, [], [2, None]], [[1, 2], [], None, [None]]),
    ([{"a": 1}, None], [{"a": 1}, {"a": None}], [{"b": 1}, None], [{"a": ["x"]}], [{"a": ["y"]}]),
    ([Decimal("1.5")], [Decimal("2.5")]),
]


def test_the_blocks_and_slices_of_a_frame_of_pandas_do_not_count():
    columns = {"a": [1, 2], "b": [3, 4], "c": ["x", None]}
    whole, grown = pandas.DataFrame(columns), pandas.DataFrame({"a": [1, 2]})
    grown["b"], grown["c"] = columns["b"], whole["c"]
    part = pandas.concat([whole, whole], ignore_index=True).iloc[[0, 1]]
    others = [whole.assign(b=[3, 5]), whole.astype({"a": float}), whole.set_axis([1, 2])]
    others += [whole.rename(columns={"a": "d"}), whole["b"], whole["a"].rename("d")]
    columns = [whole["a"], grown["a"], part["a"]]
    assert_told_apart([[whole, grown, part], columns, *([each] for each in others)])


def arrow_layouts(rows, kind=None):
    whole = arrow.array(rows, kind)
    part = arrow.array(rows[::-1] + rows + rows, kind).slice(len(rows), len(rows))
    return [arrow.chunked_array(each) for each in ([whole], [part], [whole[:1], part[1:]])]


def test_values_of_arrow_count_by_their_items():
    groups = [arrow_layouts(rows) for each in ROWS for rows in each]
    for number in (1, 2):
        text = [str(number), None, "x"]
        groups += [
            arrow_layouts([number, None], arrow.timestamp("ns")),
            arrow_layouts([number, None], arrow.timestamp("ns", "UTC")),
            arrow_layouts(text, arrow.string_view()),
            arrow_layouts(text, arrow.binary(1)),
            arrow_layouts(text, arrow.dictionary(arrow.int8(), arrow.string())),
            arrow_layouts([[number], None], arrow.list_(arrow.int8(), 1)),
            arrow_layouts([[("a", number)], None], arrow.map_(arrow.string(), arrow.int8())),
            arrow_layouts([bytes([number]) * 16, None], arrow.uuid()),
            [arrow.table({str(number): column}) for column in arrow_layouts([1, 2])],
            [arrow.table({"a": column}) for column in arrow_layouts([number, 2])],
            [
                Batch(arrow.record_batch({"a": [number, 9]})[:1]),
                Batch(arrow.record_batch({"a": [number]})),
            ],
        ]
    groups.append([arrow.chunked_array([], arrow.string()), arrow.chunked_array([["a"]])[:0]])
    assert_told_apart(groups)


def polars_layouts(rows, kind=None):
    whole = polars.Series("a", rows, kind)
    part = polars.Series("a", rows[::-1] + rows + rows, kind).slice(len(rows), len(rows))
    return [whole, part, polars.concat([whole[:1], part[1:]], rechunk=False)]


def test_values_of_polars_count_by_their_items():
    groups = [polars_layouts(rows) for each in ROWS for rows in each]
    for number in (1, 2):
        groups += [
            polars_layouts([number, None], polars.Datetime("ns")),
            polars_layouts([number, None], polars.Int8),
            polars_layouts([str(number), None, "x"], polars.Categorical),
            polars_layouts([[number], None], polars.Array(polars.Int8, 1)),
            [each.to_frame(str(number)) for each in polars_layouts([1, 2])],
            [Request(data=each.to_frame()) for each in polars_layouts([number, 2])],
            [polars.Series([9, number]).sort(), polars.Series([number, 9])],
        ]
    assert_told_apart(groups)


# -- keys -----------------------------------------------------------------------------------------

LAYOUTS = {
    "torch": lambda skipped: torch.arange(1 - skipped, 3)[skipped:],
    "arrow": lambda skipped: arrow.array(range(1 - skipped, 3))[skipped:],
    "polars": lambda skipped: polars.Series([2, 1]).sort() if skipped else polars.Series([1, 2]),
}


class Tally:
    def __init__(self):
        self.count = 0

    def add(self, value):
        self.count += 1
        return self.count


@paxos_ray.replicated
class ReplicatedTally(Tally):
    pass


@pytest.fixture(params=["start", "call", "message", "signal", "object"])
def call_once(request, island, deploy):
    """Makes a call with always the same key."""
    actor = deploy("await context().receive('never')")["a"]
    if request.param == "start":
        return actor.place.options(run_id="once").start
    if request.param == "signal":
        run = actor.place.start()
        return lambda value: run.signal("data", value, idempotency_key="once")
    if request.param == "object":
        return island.deploy("tally", ReplicatedTally).add.options(idempotency_key="once")
    add = island.actors("tallies", Tally)["a"].add.options(idempotency_key="once")
    return add.send if request.param == "message" else add


@pytest.mark.parametrize("library", LAYOUTS)
def test_a_retry_with_an_equal_value_is_the_same_call(call_once, library):
    assert call_once(LAYOUTS[library](0)) == call_once(LAYOUTS[library](1))
    with pytest.raises(paxos_ray.IdempotencyConflict):
        call_once(LAYOUTS[library](0)[:1])


@pytest.mark.parametrize("old_call", [0, 1])
def test_the_key_of_an_earlier_release_still_matches(call_once, monkeypatch, old_call):
    results = []
    for level in (LEVEL, LEVEL + 1) if old_call else (LEVEL + 1, LEVEL):
        monkeypatch.setattr(Feature, "TABLE_DIGESTS", level)
        results.append(call_once(LAYOUTS["arrow"](1)))
    assert results[0] == results[1]


def test_digests_are_the_same_in_every_release():
    values = [make(0) for make in LAYOUTS.values()]
    assert digest(values).hex() == "e6cbb03157b3470fe2b2c1d8bd46cb28"
    assert FieldReader(actor=None).read(values) == {ARRAYS: "7a15f309c05a95b2"}


def test_an_older_island_gets_the_digest_that_it_has_stored():
    value = arrow.array([0, 1, 2])[1:]
    old, new = (call_digest("", ([], {}), (value,), {}, level) for level in (16, 17))
    assert (old.hex()[:8], new[:16]) == ("e55f2727", old)


@pytest.mark.parametrize(
    ("library", "version"), [("torch", 2), ("torch", 3), ("arrow", 3), ("polars", 3)]
)
def test_the_call_of_a_step_is_applied_once(island, start, monkeypatch, library, version):
    monkeypatch.setattr(journal, "VERSION", version)
    tally = island.actors("tallies", Tally)["a"]
    outside.notes += [LAYOUTS[library](0), LAYOUTS[library](1)]
    run = start("""
        def send():
            from tests.durable import outside
            count = context().island.actors("tallies")["a"].add([outside.notes.pop()])
            outside.hold("sent")
            return count
        return await step(send)
    """)
    outside.wait("sent")
    island.kill_hosts()
    outside.release("sent")
    assert (run.result(SOON_S), outside.notes, tally.add(None)) == (1, [], 2)


# -- steps ----------------------------------------------------------------------------------------

STEPS = """
import polars, pyarrow, torch, types
for number in (1, 2)[{}:][:1]:
    await step(type, {})
return await context().receive("go")
"""


def replayed(deploy, old, new):
    run = deploy(old)["a"].place.start()
    until(lambda: run.status().waits_for == "the signal 'go'")
    deploy(new)
    run.signal("go", "done")
    return run


@pytest.mark.parametrize(
    "value",
    [
        "torch.tensor([number])",
        "[types.SimpleNamespace(weights=torch.tensor([number]))]",
        "pyarrow.table({'a': [number]})",
        "{'a': polars.DataFrame({'a': [number]})}",
    ],
)
def test_new_code_that_skips_a_value_pauses_the_run(deploy, value):
    run = replayed(deploy, STEPS.format(0, value), STEPS.format(1, value))
    assert "with other arguments" in reaches(run, "paused").error


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("torch.tensor([1, 2])", "torch.arange(3)[1:]"),
        ("pyarrow.array([1, 2])", "pyarrow.array([0, 1, 2])[1:]"),
        ("polars.Series([1, 2])", "polars.Series([2, 1]).sort()"),
        ("torch.rand(9)", "torch.rand(9) + 0"),
    ],
)
def test_a_run_continues_with_an_equal_or_a_random_value(deploy, old, new):
    assert replayed(deploy, STEPS.format(0, old), STEPS.format(0, new)).result(SOON_S) == "done"


@pytest.mark.parametrize(("change", "state"), [("await step({})", "completed"), ("({})", "paused")])
def test_only_the_method_s_changes_of_a_tensor_count(deploy, change, state):
    body = """
        import torch
        weights = torch.zeros(2)
        def train(weights, rate): weights.add_(rate.item())
        for _ in range(2):
            await step(len, weights)
            {}
        return await context().receive("go")
    """
    call = "train, weights, torch.ones(1)" if "step" in change else "weights.add_(RATE)"
    body = body.format(change.format(call))
    new = body.replace("RATE", "2").replace("import torch", "import torch, types")
    reaches(replayed(deploy, body.replace("RATE", "1"), new), state)
