"""Dates, times, decimals and UUIDs: their string forms, and when two values are equal."""

import decimal
from datetime import UTC, date, datetime, time, timedelta, timezone, tzinfo
from decimal import Decimal
from typing import Any
from uuid import UUID
from zoneinfo import ZoneInfo

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from paxos_ray.machines.values.digest import canonical, same
from paxos_ray.machines.values.scalar_types import (
    equal_text,
    is_normalized,
    normalized,
    read,
    write,
)

BERLIN = ZoneInfo("Europe/Berlin")
offsets = st.timedeltas(timedelta(hours=-23, minutes=-59), timedelta(hours=23, minutes=59))
zones = st.none() | offsets.map(timezone)
extended = (
    st.dates()
    | st.times(timezones=zones)
    | st.datetimes(timezones=zones)
    | st.timedeltas()
    | st.decimals(allow_nan=False)
    | st.uuids()
)


@given(extended)
@example(datetime.min)
@example(datetime.max.replace(tzinfo=timezone(timedelta(hours=-23))))
@example(timedelta.min)
@example(Decimal("1.00"))
@example(Decimal("-0"))
@example(Decimal("1E-1999999999999999997"))
@example(Decimal("123456789" * 9))
@example(Decimal("1E+999999999999999999"))
def test_a_value_comes_back_as_it_went(value: Any) -> None:
    assert normalized(value) == value
    assert is_normalized(value)
    back = read(*write(value))
    assert type(back) is type(value)
    assert repr(back) == repr(normalized(value))


@given(extended, extended)
def test_equal_values_have_equal_strings(one: Any, other: Any) -> None:
    assert same(one, other) == (type(one) is type(other) and one == other)


@pytest.mark.parametrize(
    ("one", "other"),
    [
        (Decimal("1.0"), Decimal("1.00")),
        (Decimal("100"), Decimal("1E+2")),
        (Decimal("1" * 99 + ".0"), Decimal("1" * 99)),
        (Decimal("0"), Decimal("-0.0")),
        (Decimal("NaN"), Decimal("NaN")),
        (
            datetime(2026, 1, 1, 12, tzinfo=UTC),
            datetime(2026, 1, 1, 13, tzinfo=timezone(timedelta(hours=1))),
        ),
        (time(0, tzinfo=UTC), time(1, tzinfo=timezone(timedelta(hours=1)))),
    ],
    ids=str,
)
def test_one_value_with_two_notations(one: Any, other: Any) -> None:
    assert same(one, other)
    assert canonical({"a": [one]}) == canonical({"a": [other]})


@pytest.mark.parametrize(
    ("one", "other"),
    [
        (Decimal(1), 1),
        (date(2026, 1, 1), datetime(2026, 1, 1)),
        (datetime(2026, 1, 1), datetime(2026, 1, 1, tzinfo=UTC)),
        (time(1), time(1, tzinfo=UTC)),
        (timedelta(1), timedelta(2)),
        (UUID(int=1), str(UUID(int=1))),
        (date(2026, 1, 1), "2026-01-01"),
        (Decimal("Infinity"), Decimal("-Infinity")),
        (Decimal(10), Decimal(1)),
    ],
    ids=str,
)
def test_different_values(one: Any, other: Any) -> None:
    assert not same(one, other)
    assert canonical(one) != canonical(other)


def test_the_string_form_of_a_decimal_does_not_depend_on_the_context() -> None:
    with decimal.localcontext() as context:
        context.capitals, context.prec = 0, 2
        assert write(Decimal("1.23456E+99")) == ("decimal", "1.23456E+99")
        assert read("decimal", "1.23456E+99") == Decimal("1.23456E+99")


@pytest.mark.parametrize(
    ("moment", "offset"),
    [(datetime(2026, 7, 1, tzinfo=BERLIN), 2), (datetime(2026, 12, 1, tzinfo=BERLIN), 1)],
)
def test_a_named_time_zone_becomes_the_offset_of_the_moment(moment: datetime, offset: int) -> None:
    assert not is_normalized(moment)
    result = normalized(moment)
    assert result == moment
    assert type(result.tzinfo) is timezone
    assert result.utcoffset() == timedelta(hours=offset)


@pytest.mark.parametrize(("fold", "hours"), [(0, 2), (1, 1)])
def test_the_fold_of_an_ambiguous_hour_is_kept(fold: int, hours: int) -> None:
    result = normalized(datetime(2026, 10, 25, 2, 30, tzinfo=BERLIN, fold=fold))
    assert result.utcoffset() == timedelta(hours=hours)


def test_a_time_whose_offset_depends_on_the_date_is_rejected() -> None:
    with pytest.raises(ValueError, match="time zone Europe/Berlin has no offset without a date"):
        normalized(time(12, tzinfo=BERLIN))


class Moment(datetime):
    """Like pandas' Timestamp: a subclass of datetime, with nanoseconds."""

    nanosecond = 0

    def replace(self, tzinfo: tzinfo | None = None) -> Moment:  # type: ignore[override]
        result = Moment(*self.timetuple()[:6], self.microsecond, tzinfo)
        result.nanosecond = self.nanosecond
        return result

    def __eq__(self, other: object) -> bool:
        return super().__eq__(other) and self.nanosecond == getattr(other, "nanosecond", 0)

    __hash__ = None  # type: ignore[assignment]


class Price(Decimal):
    pass


class Day(date):
    pass


class Id(UUID):
    pass


class Span(timedelta):
    pass


@pytest.mark.parametrize(
    ("instance", "plain"),
    [
        (Moment(2026, 1, 1), datetime(2026, 1, 1)),
        (Day(2026, 1, 1), date(2026, 1, 1)),
        (Price("1.10"), Decimal("1.10")),
        (Span(1, 2, 3), timedelta(1, 2, 3)),
        (Id(int=5), UUID(int=5)),
    ],
    ids=repr,
)
def test_an_instance_of_a_subclass(instance: Any, plain: Any) -> None:
    result = normalized(instance)
    assert type(result) is type(plain)
    assert result == plain


def test_a_decimal_that_cannot_be_compared_is_rejected() -> None:
    assert not is_normalized(Decimal("sNaN"))
    with pytest.raises(ValueError, match="signalling NaN"):
        normalized(Decimal("sNaN"))


def test_nanoseconds_are_not_dropped_silently() -> None:
    moment = Moment(2026, 1, 1)
    moment.nanosecond = 1
    with pytest.raises(ValueError, match="more precise than a microsecond"):
        normalized(moment)


@pytest.mark.parametrize(
    "value", [1, "a", None, 1j, object(), UTC], ids=lambda value: type(value).__name__
)
def test_other_values_are_not_extended(value: Any) -> None:
    assert normalized(value) is NotImplemented


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("decimal", " 1"),
        ("decimal", "1_0"),
        ("decimal", "one"),
        ("datetime", "2026-01-01"),
        ("datetime", "2026-01-01T24:00:00"),
        ("date", "20260101"),
        ("time", "1"),
        ("timedelta", "1.5"),
        ("timedelta", "9" * 30),
        ("timedelta", "9" * 9_999),
        ("uuid", "{12345678123456781234567812345678}"),
        ("moment", "1"),
    ],
)
def test_other_notations_are_rejected(name: str, text: str) -> None:
    with pytest.raises(ValueError, match="is not the text of"):
        read(name, text)


def test_a_forged_uuid_is_detected() -> None:
    forged = UUID(int=1)
    object.__setattr__(forged, "int", "1")
    assert not is_normalized(forged)
    assert equal_text(UUID(int=1)) != equal_text(UUID(int=2))
