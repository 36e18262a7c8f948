"""Digests encode large arguments by columns. They must agree with 0.18, which walked them."""

from itertools import combinations
from pathlib import Path

import pytest

from paxos_ray.durable.workflows.journal import Version
from paxos_ray.durable.workflows.replay import step_identity
from paxos_ray.durable.workflows.replay.field_digests import FieldReader
from paxos_ray.durable.workflows.replay.step_identity import digest_of
from paxos_ray.machines.classes.call_digest import call_digest
from paxos_ray.machines.level import LEVEL
from paxos_ray.machines.user_code.digests.columns import ColumnEncoder
from tests.released import large_arguments
from tests.released.evaluation import evaluate
from tests.released.large_arguments import Mutable, Point, family, tangles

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
    expression = "[[*map(digests, f)] for f in (tangles(), *map(family, range(argument)))]"
    released = evaluate("0.18.0", source, expression, SEEDS)
    values = tangles(), *map(family, range(SEEDS))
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
    assert 0.2 < sum(outcomes) / len(outcomes) < 0.8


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
