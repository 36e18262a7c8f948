"""The mapping in pages behaves like a sorted dict, and its copies are independent."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from paxos_ray.machines.paging import paged_map as module
from paxos_ray.machines.paging.deferred_free import release, set_release_handler
from paxos_ray.machines.paging.paged_map import Pages
from paxos_ray.machines.values.digest import run_steps

KEYS = st.integers(0, 60)
BOUNDS = st.none() | KEYS
STEPS = st.lists(
    st.one_of(
        st.tuples(st.just("set"), KEYS, st.integers()),
        st.tuples(st.just("pop"), KEYS, st.none()),
        st.tuples(st.just("cut"), BOUNDS, BOUNDS),
        st.tuples(st.just("paste"), BOUNDS, BOUNDS),
        st.tuples(st.just("extend"), KEYS, st.integers(1, 30)),
        st.tuples(st.just("copy"), st.none(), st.none()),
    ),
    max_size=150,
)


@pytest.fixture(autouse=True)
def small_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "PAGE", 8)
    monkeypatch.setattr(module, "_MERGE_BELOW", 2)


def within(key: int, start: int | None, end: int | None) -> bool:
    return (start is None or start <= key) and (end is None or key < end)


def weigh(key: int, value: int) -> int:
    return key * 31 + value


def check(pages: Pages[int, int], model: dict[int, int]) -> None:
    assert list(pages.items()) == sorted(model.items())
    assert list(pages) == sorted(model)
    assert len(pages) == len(model)
    assert sum(len(keys) for keys, _ in pages.pages()) == len(model)
    assert all(keys and len(keys) <= 8 for keys, _ in pages.pages())
    assert run_steps(pages.summing(weigh)) == sum(weigh(*item) for item in model.items())


@settings(deadline=None)
@given(steps=STEPS, start=BOUNDS, end=BOUNDS)
def test_pages_behave_like_a_sorted_dict(steps, start, end) -> None:
    pages: Pages[int, int] = Pages()
    model: dict[int, int] = {}
    copies: list[tuple[Pages[int, int], dict[int, int]]] = []
    for step, one, other in steps:
        if step == "set":
            pages[one] = model[one] = other
        elif step == "pop":
            assert pages.pop(one, None) == model.pop(one, None)
        elif step == "cut":
            gone = {key: value for key, value in model.items() if within(key, one, other)}
            check(pages.cut(one, other), gone)
            model = {key: value for key, value in model.items() if key not in gone}
        elif step == "paste":
            pages.paste(pages.cut(one, other))
        elif step == "extend":
            more = range(one, one + other)
            pages.extend(more, more)
            model.update(zip(more, more, strict=True))
        else:
            copies.append((pages.copy(), dict(model)))
        check(pages, model)
    for copy, then in copies:
        check(copy, then)
    expected = [item for item in sorted(model.items()) if within(item[0], start, end)]
    assert list(pages.items(start, end)) == expected
    assert list(pages.items(start, end, reverse=True)) == expected[::-1]
    assert pages.count(start, end) == len(expected)
    for key in range(92):
        assert pages.get(key) == model.get(key)
        assert (key in pages) == (key in model)
        assert pages.position(key) == sum(each < key for each in model)


def test_a_copy_can_be_changed_independently() -> None:
    pages = Pages((key, key) for key in range(50))
    copy = pages.copy()
    copy[3] = pages[4] = -1
    del copy[20], pages[21]
    check(copy, {**{key: key for key in range(50) if key != 20}, 3: -1})
    check(pages, {**{key: key for key in range(50) if key != 21}, 4: -1})


def test_a_mapping_is_freed_page_by_page() -> None:
    pages = Pages((key, key) for key in range(50))
    copy, sizes = pages.copy(), []
    while pages.let_go():
        sizes.append(len(pages))
    assert sizes == sorted(sizes, reverse=True)
    assert sizes[-1] == 0
    assert len(sizes) > 5
    check(copy, {key: key for key in range(50)})


def test_missing_keys() -> None:
    pages: Pages[int, int] = Pages()
    with pytest.raises(KeyError):
        pages[1]
    with pytest.raises(KeyError):
        del pages[1]
    with pytest.raises(IndexError):
        pages.first()
    pages[2] = 3
    with pytest.raises(KeyError):
        pages.pop(1)
    assert pages.first() == (2, 3)


def test_released_pages_are_handed_over_if_that_is_requested() -> None:
    taken: list[Pages[int, int]] = []
    pages = Pages([(1, 1)])
    release(pages)
    set_release_handler(taken.append)
    try:
        release(pages)
    finally:
        set_release_handler(None)
    assert taken == [pages]


@pytest.mark.parametrize("start", [0, 510, 1_999, 3_000])
@pytest.mark.parametrize("count", [0, 1, 4, 5, 1_200])
def test_discarding_removes_only_its_range(start: int, count: int) -> None:
    pages = Pages((key, -key) for key in range(2_000))
    copy = pages.copy()
    pages.discard(start, start + count)
    left = [(key, -key) for key in range(2_000) if not start <= key < start + count]
    assert (list(pages.items()), len(pages)) == (left, len(left))
    assert list(copy) == list(range(2_000))
