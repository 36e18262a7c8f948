"""Plain values as bytes: they are read back unchanged, all else is rejected, and no code runs."""

import pickle
import subprocess
import sys
from datetime import UTC, date, datetime
from decimal import Decimal
from io import BytesIO
from typing import Any
from uuid import UUID

import pytest
from hypothesis import given
from hypothesis import strategies as st

from paxos_ray.machines.errors import Malformed
from paxos_ray.machines.values.digest import same
from paxos_ray.machines.values.plain_pickle import dumps, loads

extended = (
    st.dates()
    | st.times()
    | st.datetimes(timezones=st.just(UTC))
    | st.timedeltas()
    | st.decimals(allow_nan=False)
    | st.uuids()
)
values = st.recursive(
    extended | st.none() | st.integers() | st.text() | st.binary(),
    lambda inner: st.lists(inner) | st.tuples(inner) | st.dictionaries(extended | st.text(), inner),
    max_leaves=8,
)


@given(values)
def test_a_value_comes_back_as_it_went(value: Any) -> None:
    assert same(loads(dumps(value)), value)


def test_positions_are_pickled_by_name_in_every_process() -> None:
    """Objects may hold them. A copy of their class would have another digest."""
    code = (
        "from paxos_ray.machines.user_code.by_value import pack; "
        "from paxos_ray.core.position import Position; print(len(pack(Position(1, 2))))"
    )
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, check=True)
    assert int(done.stdout) < 100


def test_dates_are_not_read_before_feature_level_2() -> None:
    for value in (date(2026, 1, 1), [{"a": Decimal(1)}], {UUID(int=1): 1}):
        with pytest.raises(Malformed, match="a body is a pickle of plain values"):
            loads(dumps(value), with_extended=False)
    assert loads(dumps([1, "a"]), with_extended=False) == [1, "a"]


def test_a_release_without_dates_takes_them_for_nothing_else() -> None:
    """It has no `persistent_load`, and considers a body malformed if loading it raises."""
    with pytest.raises(pickle.UnpicklingError):
        pickle.Unpickler(BytesIO(dumps([datetime(2026, 1, 1)]))).load()


@pytest.mark.parametrize("value", [object(), subprocess.Popen, 1j, range(3), datetime, UTC])
def test_only_plain_values_are_written(value: object) -> None:
    for each in (value, [date(2026, 1, 1), value]):
        with pytest.raises(Malformed, match="plain values"):
            dumps(each)


class Persistent(pickle.Pickler):
    def persistent_id(self, value: Any) -> Any:
        return value[1] if isinstance(value, list) and value[:1] == ["forged"] else None


@pytest.mark.parametrize(
    "id",
    [
        "date",
        ("date",),
        ("date", "2026-01-01", 1),
        ("date", "2026-02-30"),
        ("date", 5),
        ("uuid", 5),
        ("uuid", None),
        (["date"], "2026-01-01"),
        ("subprocess", "Popen"),
    ],
)
def test_a_forged_date_is_malformed(id: Any) -> None:
    buffer = BytesIO()
    Persistent(buffer, protocol=5).dump(["forged", id])
    with pytest.raises(Malformed):
        loads(buffer.getvalue())
