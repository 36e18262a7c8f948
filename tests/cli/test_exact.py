"""`--json` prints valid JSON, and decoding the exact form of a value returns the same value."""

import json
import math
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from typing import Any
from uuid import UUID

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from paxos_ray.cli.exact import decode, encode, is_json

ATOMS = (
    st.none()
    | st.booleans()
    | st.integers()
    | st.floats(allow_nan=False)
    | st.text()
    | st.binary()
    | st.dates()
    | st.times()
    | st.datetimes(timezones=st.just(UTC) | st.none())
    | st.timedeltas()
    | st.decimals(allow_nan=False)
    | st.uuids()
)
VALUES = st.recursive(
    ATOMS,
    lambda inner: (
        st.lists(inner, max_size=4)
        | st.lists(inner, max_size=4).map(tuple)
        | st.dictionaries(ATOMS | st.tuples(ATOMS), inner, max_size=4)
        | st.sets(ATOMS, max_size=4)
        | st.frozensets(ATOMS, max_size=4)
    ),
    max_leaves=12,
)


def same(one: Any, other: Any) -> bool:
    """Whether two values are equal, and so are the types of all their parts."""
    return one == other and repr(type(one)) == repr(type(other)) and encode(one) == encode(other)


@pytest.mark.slow
@settings(deadline=None)
@given(VALUES)
def test_an_encoded_value_is_decoded_to_the_same_value(value: Any) -> None:
    text = json.dumps(encode(value), allow_nan=False)
    assert same(decode(json.loads(text)), value)


@settings(deadline=None)
@given(VALUES)
def test_json_keeps_all_values_that_is_json_accepts(value: Any) -> None:
    if is_json(value):
        assert same(json.loads(json.dumps(value, allow_nan=False)), value)


@pytest.mark.parametrize(
    ("value", "written"),
    [
        (b"a\xff", {"base64": "Yf8="}),
        ((1, [2]), {"tuple": [1, [2]]}),
        ({"a": 1}, {"map": {"a": 1}}),
        ({1: "a", (2,): "b"}, {"dict": [[1, {"tuple": [2]}], ["a", "b"]]}),
        (math.inf, {"float": "inf"}),
        ({3, 1}, {"set": [1, 3]}),
        (date(2026, 12, 18), {"date": "2026-12-18"}),
        (time(3, 33), {"time": "03:33:00"}),
        (datetime(2026, 12, 18, 3, tzinfo=UTC), {"datetime": "2026-12-18T03:00:00+00:00"}),
        (timedelta(seconds=1.5), {"timedelta": "1500000"}),
        (Decimal("1.10"), {"decimal": "1.10"}),
        (UUID(int=1), {"uuid": "00000000-0000-0000-0000-000000000001"}),
        (1 << 20_000, {"int": hex(1 << 20_000)}),
        (Ellipsis, {"other": "Ellipsis"}),
    ],
    ids=lambda value: type(value).__name__,
)
def test_the_documented_forms(value: Any, written: Any) -> None:
    assert encode(value) == written


def test_nan_is_read_back() -> None:
    assert math.isnan(decode(encode(math.nan)))


def test_a_value_that_contains_itself_can_be_encoded() -> None:
    endless: list[Any] = []
    endless.append(endless)
    assert not is_json(endless)
    json.dumps(encode(endless))


@pytest.mark.parametrize("wrong", [{}, {"a": 1, "b": 2}, {"tupel": []}, {"base64": "?"}])
def test_other_objects_are_no_exact_form(wrong: Any) -> None:
    with pytest.raises(ValueError, match="not an exact form"):
        decode(wrong)


def test_the_error_names_the_inner_dict_that_is_wrong() -> None:
    with pytest.raises(ValueError, match=r'a value: \{"b": 1\}\. .* even inside another'):
        decode({"map": {"a": {"b": 1}}})
    assert decode({"map": {"a": {"map": {"b": 1}}}}) == {"a": {"b": 1}}


@pytest.mark.parametrize("plain", [{}, {"slot": 1}, {"a": 1, "b": 2}, {"date": "Monday"}])
def test_the_error_for_a_plain_object_shows_how_to_write_a_dict(plain: Any) -> None:
    with pytest.raises(ValueError, match=r'Write a dict as \{"map": '):
        decode(plain)
