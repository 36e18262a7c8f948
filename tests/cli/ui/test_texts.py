"""Users' names and values as text."""

from collections import deque
from typing import Any

from hypothesis import given
from hypothesis import strategies as st

from paxos_ray.cli.ui import texts
from paxos_ray.cli.ui.sheets import actor_link

ANY_TEXT = st.text(st.sampled_from("%0d8a\\\n\u202e\ud800\udc00א😀"))
ATOMS = st.none() | st.integers() | st.floats() | st.binary() | ANY_TEXT | st.dates()
VALUES = st.recursive(
    ATOMS,
    lambda inner: (
        st.lists(inner)
        | st.lists(inner).map(tuple)
        | st.frozensets(st.integers())
        | st.dictionaries(ANY_TEXT, inner)
    ),
    max_leaves=5,
)


@given(VALUES)
def test_a_short_value_is_its_repr(value: Any) -> None:
    assert texts.literal(value, 100_000) == repr(value)


@given(ANY_TEXT)
def test_any_key_passes_through_a_url(key: str) -> None:
    assert texts.from_parameter(texts.to_parameter(key).encode().decode()) == key


def test_huge_and_endless_values_are_cut_off() -> None:
    endless: list[Any] = []
    endless.append(endless)
    assert texts.literal([1 << 20_000], 6) == "[0x100…"
    assert texts.literal("x" * 1_000_000, 4) == "'xxx…"
    assert texts.literal(endless).strip("[]") == "…"
    assert texts.literal(deque([1 << 20_000])) == "deque(…)"


def test_characters_that_would_hide_or_reorder_text_are_escaped() -> None:
    assert texts.plain("<b>שלום\n\u202e\ud800") == "<b>שלום\\n\\u202e\\ud800"


def test_links_to_actors_differ_by_the_type_of_the_key() -> None:
    links: list[Any] = [actor_link("carts", key) for key in (17, "17", "ann")]
    assert [link["text"] for link in links] == ["17", "'17'", "ann"]
