"""Large mappings in snapshots: their pickled form at each feature level, and reading it."""

import pickle
from datetime import date
from decimal import Decimal
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from paxos_ray.machines.level import Feature
from paxos_ray.machines.paging import paged_map as module
from paxos_ray.machines.paging.paged_map import Pages
from paxos_ray.machines.values.digest import canonical, digest, digesting
from paxos_ray.machines.values.paged_snapshot import PAGE_BYTES, Frozen, snapshot_level, thaw

VALUES = st.one_of(
    st.integers(),
    st.text(max_size=3),
    st.booleans(),
    st.floats(),
    st.decimals(allow_nan=False),
    st.lists(st.integers() | st.sets(st.integers()), max_size=3),
)
TEXTS = st.text(st.characters(), max_size=12)
ROWS = st.tuples(VALUES, st.integers(), st.none() | st.integers())


@pytest.fixture(autouse=True)
def small_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "PAGE", 8)
    monkeypatch.setattr(module, "_MERGE_BELOW", 2)


def frozen(mapping: dict[Any, tuple], level: int = 1) -> Frozen[Any]:
    with snapshot_level(level):
        return Frozen(Pages(mapping.items()))


def thawed(stored: Any, width: int = 3) -> dict[Any, tuple]:
    pages: Pages[Any, tuple] = Pages()
    for keys, columns in thaw(stored, width):
        pages.extend(keys, list(zip(*columns, strict=True)))
    return dict(pages.items())


def run(steps: Any) -> Any:
    while True:
        try:
            next(steps)
        except StopIteration as done:
            return done.value


@settings(deadline=None)
@given(mapping=st.dictionaries(TEXTS, ROWS, max_size=40))
def test_a_mapping_is_read_back_from_every_form(mapping) -> None:
    expected = canonical(mapping)
    old, new = (
        pickle.loads(pickle.dumps(frozen(mapping, level))) for level in (2, Feature.PAGED_STATE)
    )
    assert type(old) is dict
    assert list(old) == sorted(mapping)
    assert type(new) is list
    assert all(type(page) is bytes for page in new)
    for stored in (old, new, mapping, frozen(mapping)):
        assert canonical(thawed(stored)) == expected


@settings(deadline=None)
@given(mapping=st.dictionaries(TEXTS, ROWS) | st.dictionaries(st.integers(0), ROWS))
def test_at_the_first_levels_the_digest_matches_a_dict(mapping) -> None:
    plain = ("x", {"b": mapping, "a": [1, (2, {3})]}, 5)
    same = ("x", {"a": [1, (2, {3})], "b": frozen(mapping)}, 5)
    assert run(digesting(same, 2)) == digest(same) == digest(plain)


@settings(deadline=None)
@given(mapping=st.dictionaries(TEXTS, ROWS, min_size=1), others=st.lists(TEXTS), data=st.data())
def test_the_digest_does_not_depend_on_the_history(mapping, others, data) -> None:
    pages: Pages[str, tuple] = Pages((key, (0, 0, None)) for key in others)
    for key in data.draw(st.permutations(list(mapping))):
        pages[key] = mapping[key]
    for key in set(others) - set(mapping):
        del pages[key]
    expected = run(digesting(frozen(mapping), Feature.PAGED_STATE))
    assert run(digesting(Frozen(pages), Feature.PAGED_STATE)) == expected
    key = data.draw(st.sampled_from(sorted(mapping)))
    pages[key] = (*mapping[key][:2], "other")
    assert run(digesting(Frozen(pages), Feature.PAGED_STATE)) != expected


def test_equal_values_of_different_types_have_different_digests() -> None:
    values = (1, True, 1.0, "1", b"1", bytearray(b"1"), None, [1], (1,), Decimal(1), date(1, 1, 1))
    digests = {run(digesting(frozen({"a": (value,)}), Feature.PAGED_STATE)) for value in values}
    assert len(digests) == len(values)
    one, same = ({"a": (Decimal(text),)} for text in ("1", "1.0"))
    assert run(digesting(frozen(one), Feature.PAGED_STATE)) == run(
        digesting(frozen(same), Feature.PAGED_STATE)
    )


def test_the_original_may_change_before_it_is_pickled() -> None:
    pages = Pages((key, (key, None)) for key in range(50))
    for level, form in ((2, dict), (Feature.PAGED_STATE, list)):
        with snapshot_level(level):
            copy = Frozen(pages)
        before = dict(pages.items())
        pages[7], pages[60 + level] = (-level, None), (0, None)
        del pages[30 + level]
        stored = pickle.loads(pickle.dumps(copy))
        assert type(stored) is form
        assert thawed(stored, 2) == before


def test_parts_that_entries_share_are_shared_after_reading() -> None:
    numbers = range(1_000, 1_020)
    stored = pickle.loads(
        pickle.dumps(frozen({n: (None, n, n) for n in numbers}, Feature.PAGED_STATE))
    )
    assert all(one is other for _, one, other in thawed(stored).values())


@pytest.mark.parametrize(
    "stored",
    [
        None,
        7,
        ("a",),
        [7],
        [b"junk"],
        [pickle.dumps(7)],
        [pickle.dumps((("a",), [(1,), (2,)]))],
        [pickle.dumps((("a",), [(1,), (2,), ()]))],
        [pickle.dumps((["a"], [(1,), (2,), (3,)]))],
        [pickle.dumps((("a",), [(1,), (2,), (print,)]))],
        {"a": (1, 2)},
        {"a": (1, 2, 3), "b": (1, 2)},
        {"a": None},
    ],
)
def test_a_malformed_mapping_is_rejected(stored: Any) -> None:
    with pytest.raises((TypeError, ValueError)):
        thawed(stored)


def test_a_page_of_large_values_is_pickled_in_parts() -> None:
    """No other thread runs while one part is pickled."""
    sizes = [PAGE_BYTES // 3] * 7 + [1] * 6 + [2 * PAGE_BYTES, 1]
    mapping = {key: (bytes([key]) * size, date.min, None) for key, size in enumerate(sizes)}
    parts = pickle.loads(pickle.dumps(frozen(mapping, Feature.PAGED_STATE)))
    assert thawed(parts) == mapping
    assert [list(thawed([part])) for part in parts if len(part) > PAGE_BYTES] == [[13]]
