"""Digests encode large arguments by columns. They must agree with 0.18, which walked them."""

from itertools import combinations, repeat
from pathlib import Path

import pytest

from paxos_ray.durable.workflows.journal import Version
from paxos_ray.durable.workflows.replay import field_digests, step_identity
from paxos_ray.durable.workflows.replay.field_digests import FieldReader
from paxos_ray.durable.workflows.replay.step_identity import digest_of
from paxos_ray.machines.classes.call_digest import call_digest
from paxos_ray.machines.level import LEVEL
from paxos_ray.machines.user_code.digests.columns import ColumnEncoder
from tests.released import large_arguments
from tests.released.evaluation import evaluate
from tests.released.large_arguments import Mutable, Point, all_families

SEEDS = 30

IN_0_18 = """
from paxos_ray.durable.workflows.replay.field_digests import FieldReader
from paxos_ray.durable.workflows.replay.step_identity import digest_of
from paxos_ray.machines.classes.call_digest import call_digest

def digests(value):
    key = call_digest("m", ([], {}), (value,), {})
    return key, digest_of(value, 4), FieldReader(None).read(value)
"""


@pytest.fixture(scope="module")
def families():
    """Each value, with the digests of its key, its step and its fields in 0.18."""
    source = Path(large_arguments.__file__).read_text() + IN_0_18
    expression = "[[*map(digests, f)] for f in all_families(argument)]"
    released = evaluate("0.18.0", source, expression, SEEDS)
    values = all_families(SEEDS)
    return [list(zip(*pair, strict=True)) for pair in zip(values, released, strict=True)]


def test_keys_and_open_runs_keep_their_digests(families):
    for members in families:
        for value, (key, step, fields) in members:
            assert call_digest("m", ([], {}), (value,), {}, LEVEL)[:16] == key
            assert digest_of(value, Version.FUNCTIONS) == step
            assert FieldReader(None).read(value) == fields


def test_new_runs_equate_the_same_values(families):
    outcomes = []
    for members in families:
        digests = [
            (old, digest_of(value, Version.PORTABLE_DIGESTS)) for value, (_, old, _) in members
        ]
        for (old, new), (other_old, other_new) in combinations(digests, 2):
            assert (new == other_new) == (old == other_old)
            outcomes.append(new == other_new)
    assert min(outcomes.count(True), outcomes.count(False)) > 300


def test_new_runs_get_the_same_digest_from_columns_and_from_the_walk(families, monkeypatch):
    values = [value for members in families for value, _ in members]
    by_columns = [digest_of(value, Version.PORTABLE_DIGESTS) for value in values]
    monkeypatch.setattr(ColumnEncoder, "encode", lambda *_: None)
    assert by_columns == [digest_of(value, Version.PORTABLE_DIGESTS) for value in values]


def test_a_dict_differs_from_its_items_in_any_order():
    items = [("a", 1), ("b", 2)]
    values = dict(items), items, items[::-1]
    assert len({digest_of(value, Version.PORTABLE_DIGESTS) for value in values}) == 3


@pytest.mark.parametrize("record", [dict, Point, Mutable])
def test_plain_rows_are_not_walked(record, monkeypatch):
    walked = []
    encode = step_identity._encode
    monkeypatch.setattr(step_identity, "_encode", lambda *a: walked.append(a) or encode(*a))
    rows = [record(x=number, y=str(number)) for number in range(1000)]
    digest_of(rows, Version.PORTABLE_DIGESTS)
    FieldReader(None).read(rows)
    assert len(walked) < 100


@pytest.mark.parametrize(
    "inner", [lambda n: [n], lambda n: {f"{n % 3}": n}, lambda n: [Mutable(n)] * (n % 3), Mutable]
)
def test_only_the_neighbors_of_an_odd_row_are_walked(inner, monkeypatch):
    walked, part = [], FieldReader._part
    monkeypatch.setattr(FieldReader, "_part", lambda *a: walked.append(a) or part(*a))
    rows = [Mutable(number, inner(number)) for number in range(1024)]
    rows[500] = Mutable({1})
    assert FieldReader(None).read(rows)
    assert len(walked) < 64


def test_columns_and_the_walk_cache_the_same_values(monkeypatch):
    def read(value):
        reader = FieldReader(None)
        return list(reader.read(value).items()), reader._parts_read, set(reader._large)

    values = [value for members in all_families(SEEDS) for value in members]
    by_columns = list(map(read, values))
    monkeypatch.setattr(FieldReader, "_runs", lambda _, values: zip(values, repeat(None)))
    assert by_columns == list(map(read, values))


def test_remembered_fields_follow_every_change():
    rows = [Mutable(number, bytearray(1)) for number in range(20)]
    changes = [
        lambda: None,
        lambda: rows.append(Mutable(20, b"")),
        lambda: setattr(rows[1], "x", True),
        lambda: rows[3].y.append(1),
        rows.pop,
        rows.reverse,
    ]
    reader = FieldReader(None)
    for change in changes:
        change()
        assert reader.read(rows) == FieldReader(None).read(rows)


def test_only_new_records_are_hashed(monkeypatch):
    rows = [Mutable(number, "same") for number in range(100)]
    reader, hashed, digests = FieldReader(None), [], field_digests.digests_of_atoms
    reader.read(rows)
    monkeypatch.setattr(field_digests, "digests_of_atoms", lambda c: hashed.extend(c) or digests(c))
    reader.read([*rows, Mutable(100, "new")])
    assert hashed == [100, "new"]


@pytest.mark.parametrize("is_frozen", [False, True])
@pytest.mark.parametrize("last", ["usual", "default", "extra", "private", "excluded", "nested"])
def test_models_get_the_same_digests_from_columns_and_from_the_walk(is_frozen, last, monkeypatch):
    pydantic = pytest.importorskip("pydantic")

    class Message(pydantic.BaseModel, frozen=is_frozen, extra="allow"):
        text: object = ""
        at: int = pydantic.Field(0, exclude=True)
        _note: str = pydantic.PrivateAttr()

    fields = {"default": {}, "extra": {"to": 1}, "excluded": {"at": 1}, "nested": {"text": [1]}}
    rows = [Message(text=str(number)) for number in range(20)]
    rows.append(Message(**fields.get(last, {"text": "bye"})))
    if last == "private":
        rows[-1]._note = "draft"

    def digests():
        versions = Version.FUNCTIONS, Version.PORTABLE_DIGESTS
        return [digest_of(rows, version) for version in versions], FieldReader(None).read(rows)

    by_columns = digests()
    monkeypatch.setattr(ColumnEncoder, "encode", lambda *_: None)
    monkeypatch.setattr(FieldReader, "_runs", lambda _, values: zip(values, repeat(None)))
    assert by_columns == digests()
