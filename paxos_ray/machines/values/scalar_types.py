"""Dates, times, datetimes, timedeltas, decimals and UUIDs: how they are stored, sent and compared.

Each value has one text, which every process reads as the same value. A datetime with a named time
zone gets the fixed UTC offset that the zone has at that moment: it must not depend on the time zone
database of the citizen that reads it. The attribute `fold` is not kept.
"""

from __future__ import annotations

from collections.abc import Callable
from datetime import date, datetime, time, timedelta, timezone
from decimal import MAX_EMAX, MAX_PREC, MIN_EMIN, Context, Decimal
from typing import Any, NamedTuple
from uuid import UUID

ATOMS = frozenset((bool, int, float, str, bytes, type(None)))
"""The types of all other plain values that have no parts."""

EXTENDED = frozenset((date, time, datetime, timedelta, Decimal, UUID))
"""These types. Instances of subclasses are converted first, see `normalized`."""

_MICROSECOND = timedelta(microseconds=1)
_DAY = 86_400_000_000
# `str(decimal)` depends on the thread's decimal context. With this one, texts are the same in every
# thread, and nothing is rounded.
_DECIMAL = Context(prec=MAX_PREC, Emin=MIN_EMIN, Emax=MAX_EMAX, capitals=1, clamp=0, traps=[])


class Form(NamedTuple):
    """How values of one type are written and read, and when two of them are equal.

    `read` is the inverse of `text`. `equal_text` gives one text for all values that are equal in
    Python, such as `Decimal("1.0")` and `Decimal(1)`, or one moment in two time zones.
    """

    name: str
    text: Callable[[Any], str]
    read: Callable[[str], Any]
    equal_text: Callable[[Any], str]


def normalized(value: Any) -> Any:
    """Convert an instance of one of the types, or of a subclass, to exactly that type, with a fixed
    UTC offset. Returns `NotImplemented` for other values. Raises `ValueError` if something would be
    lost; the message says what."""
    if isinstance(value, datetime):
        local = value.replace(tzinfo=None)
        made = datetime(*_date(value), *_time(value), tzinfo=_fixed(value))
        return _unless_lost(local, made.replace(tzinfo=None), made)
    if isinstance(value, date):
        return date(*_date(value))
    if isinstance(value, time):
        return time(*_time(value), tzinfo=_fixed(value))
    if isinstance(value, timedelta):
        made_of = timedelta(value.days, value.seconds, value.microseconds)
        return _unless_lost(value, made_of, made_of)
    if isinstance(value, Decimal):
        if value.is_snan():
            raise ValueError("it is a signalling NaN, which raises where it is compared")
        return Decimal(value)
    return UUID(int=value.int) if isinstance(value, UUID) else NotImplemented


def is_normalized(value: Any) -> bool:
    """Whether an instance of one of the types can be stored without `normalized`."""
    kind = type(value)
    if kind is datetime or kind is time:
        return value.tzinfo is None or type(value.tzinfo) is timezone
    if kind is Decimal:
        return not value.is_snan()
    # A forged body could fill a UUID with anything.
    return kind is not UUID or (type(value.int) is int and 0 <= value.int < 1 << 128)


def write(value: Any) -> tuple[str, str]:
    """The name of the value's type, and its text; `read` is the inverse."""
    form = _FORMS[type(value)]
    return form.name, form.text(value)


def read(name: str, text: str) -> Any:
    """The value for which `write` returns these. Raises `ValueError` for anything else."""
    form = _BY_NAME.get(name)
    if form is not None and type(text) is str:
        try:
            value = form.read(text)
        except (ArithmeticError, ValueError):
            value = None
        # Python reads several texts as one value, and later versions of it more than earlier ones.
        if value is not None and form.text(value) == text:
            return value
    raise ValueError(f"{text!r} is not the text of a {name}")


def equal_text(value: Any) -> tuple[str, str]:
    """The name of the value's type, and a text that equal values share."""
    form = _FORMS[type(value)]
    return form.name, form.equal_text(value)


def _date(value: Any) -> tuple[int, int, int]:
    return value.year, value.month, value.day


def _time(value: Any) -> tuple[int, int, int, int]:
    return value.hour, value.minute, value.second, value.microsecond


def _fixed(value: Any) -> timezone | None:
    if value.tzinfo is None:
        return None
    offset = value.utcoffset()
    if offset is None:
        raise ValueError(f"its time zone {value.tzinfo} has no offset without a date")
    return timezone(offset)


def _unless_lost(before: Any, after: Any, made: Any) -> Any:
    """`made`, unless `before` was more precise: pandas' subclasses have nanoseconds."""
    if before == after:
        return made
    raise ValueError("it is more precise than a microsecond")


def _microseconds(text: str) -> timedelta:
    return int(text) * _MICROSECOND


def _microseconds_of(value: timedelta) -> str:
    return str(value // _MICROSECOND)


def _time_of_day(value: Any) -> int:
    """Microseconds since midnight, minus the UTC offset if there is one."""
    offset = value.utcoffset()
    since = timedelta(
        hours=value.hour,
        minutes=value.minute,
        seconds=value.second,
        microseconds=value.microsecond,
    )
    return (since if offset is None else since - offset) // _MICROSECOND


def _moment(value: Any) -> str:
    zone = "local" if value.tzinfo is None else "utc"
    days = value.toordinal() if isinstance(value, datetime) else 0
    return f"{days * _DAY + _time_of_day(value)} {zone}"


def _decimal_value(value: Decimal) -> str:
    return _DECIMAL.to_sci_string(_DECIMAL.normalize(value)) if value else "0"


_FORMS = {
    date: Form("date", date.isoformat, date.fromisoformat, date.isoformat),
    time: Form("time", time.isoformat, time.fromisoformat, _moment),
    datetime: Form("datetime", datetime.isoformat, datetime.fromisoformat, _moment),
    timedelta: Form("timedelta", _microseconds_of, _microseconds, _microseconds_of),
    Decimal: Form("decimal", _DECIMAL.to_sci_string, Decimal, _decimal_value),
    UUID: Form("uuid", str, UUID, str),
}
_BY_NAME = {form.name: form for form in _FORMS.values()}

NAMES = tuple(_BY_NAME)
"""The names by which `write` calls the types."""
