"""Storage, transmission and comparison of the *extended* types.

These are dates, times, datetimes, timedeltas, decimals and UUIDs. Each value has one string form,
which every process parses to the same value. A datetime with a named time zone gets that zone's
fixed UTC offset at that moment, so that it does not depend on the reading citizen's time zone
database. The `fold` attribute is not preserved.
"""

from collections.abc import Callable
from datetime import date, datetime, time, timedelta, timezone
from decimal import MAX_EMAX, MAX_PREC, MIN_EMIN, Context, Decimal
from typing import Any, NamedTuple
from uuid import UUID


def _standard_base(cls: type) -> Any:
    return next(base for base in cls.__mro__ if base.__module__ == "datetime")


class _Stdlib:
    """The standard classes. freezegun replaces them with subclasses in every module's globals."""

    Date: type[date] = _standard_base(date)
    Datetime: type[datetime] = _standard_base(datetime)


ATOMS = frozenset((bool, int, float, str, bytes, type(None)))
"""The scalar plain types, other than the extended types."""

EXTENDED = frozenset((_Stdlib.Date, time, _Stdlib.Datetime, timedelta, Decimal, UUID))
"""The extended types. Instances of subclasses are converted first (see `normalized`)."""

_MICROSECOND = timedelta(microseconds=1)
_DAY_MICROSECONDS = 86_400_000_000
# `str(decimal)` depends on the thread's decimal context. This context produces the same string in
# every thread and never rounds.
_DECIMAL_CONTEXT = Context(
    prec=MAX_PREC, Emin=MIN_EMIN, Emax=MAX_EMAX, capitals=1, clamp=0, traps=[]
)


class TextForm(NamedTuple):
    """How values of one type are formatted, parsed and compared.

    `read` is the inverse of `text`. `equal_text` returns the same string for all values that are
    equal in Python, such as `Decimal("1.0")` and `Decimal(1)`, or the same instant in two time
    zones.
    """

    name: str
    text: Callable[[Any], str]
    read: Callable[[str], Any]
    equal_text: Callable[[Any], str]


def normalized(value: Any) -> Any:
    """Convert an instance of an extended type or subclass to the exact base type.

    Time zones become fixed UTC offsets. Returns `NotImplemented` for other values, and raises
    `ValueError` if information would be lost.
    """
    if isinstance(value, datetime):
        local = value.replace(tzinfo=None)
        zone = _fixed_zone(value)
        result = _Stdlib.Datetime(*_date_fields(value), *_time_fields(value), tzinfo=zone)
        return _check_precision(local, result.replace(tzinfo=None), result)
    if isinstance(value, date):
        return _Stdlib.Date(*_date_fields(value))
    if isinstance(value, time):
        return time(*_time_fields(value), tzinfo=_fixed_zone(value))
    if isinstance(value, timedelta):
        duration = timedelta(value.days, value.seconds, value.microseconds)
        return _check_precision(value, duration, duration)
    if isinstance(value, Decimal):
        if value.is_snan():
            raise ValueError("it is a signalling NaN, which raises where it is compared")
        return Decimal(value)
    return UUID(int=value.int) if isinstance(value, UUID) else NotImplemented


def is_normalized(value: Any) -> bool:
    """Return whether an instance of an extended type can be stored as is."""
    kind = type(value)
    if kind is _Stdlib.Datetime or kind is time:
        return value.tzinfo is None or type(value.tzinfo) is timezone
    if kind is Decimal:
        return not value.is_snan()
    # A forged body could fill a UUID with anything.
    return kind is not UUID or (type(value.int) is int and 0 <= value.int < 1 << 128)


def write(value: Any) -> tuple[str, str]:
    """Return the value's type name and string form. `read` is the inverse."""
    form = _FORMS[type(value)]
    return form.name, form.text(value)


def read(name: str, text: str) -> Any:
    """Parse the output of `write`. Raises `ValueError` for any other input."""
    form = _BY_NAME.get(name)
    if form is not None and type(text) is str:
        try:
            value = form.read(text)
        except ArithmeticError, ValueError:
            value = None
        # Python parses several spellings to the same value, and newer versions accept more of them.
        if value is not None and form.text(value) == text:
            return value
    raise ValueError(f"{text!r} is not the text of a {name}")


def equal_text(value: Any) -> tuple[str, str]:
    """Return the value's type name and a string that all equal values share."""
    form = _FORMS[type(value)]
    return form.name, form.equal_text(value)


def _date_fields(value: Any) -> tuple[int, int, int]:
    return value.year, value.month, value.day


def _time_fields(value: Any) -> tuple[int, int, int, int]:
    return value.hour, value.minute, value.second, value.microsecond


def _fixed_zone(value: Any) -> timezone | None:
    if value.tzinfo is None:
        return None
    offset = value.utcoffset()
    if offset is None:
        raise ValueError(f"its time zone {value.tzinfo} has no offset without a date")
    return timezone(offset)


def _check_precision(before: Any, after: Any, result: Any) -> Any:
    """Return `result`, or raise `ValueError` if `before` is more precise than `after`.

    The pandas subclasses have nanosecond precision.
    """
    if before == after:
        return result
    raise ValueError("it is more precise than a microsecond")


def _read_timedelta(text: str) -> timedelta:
    return int(text) * _MICROSECOND


def _timedelta_text(value: timedelta) -> str:
    return str(value // _MICROSECOND)


def _time_of_day(value: Any) -> int:
    """Return the microseconds since midnight, minus any UTC offset."""
    offset = value.utcoffset()
    since = timedelta(
        hours=value.hour,
        minutes=value.minute,
        seconds=value.second,
        microseconds=value.microsecond,
    )
    return (since if offset is None else since - offset) // _MICROSECOND


def _instant_text(value: Any) -> str:
    zone = "local" if value.tzinfo is None else "utc"
    days = value.toordinal() if isinstance(value, datetime) else 0
    return f"{days * _DAY_MICROSECONDS + _time_of_day(value)} {zone}"


def _decimal_equal_text(value: Decimal) -> str:
    return _DECIMAL_CONTEXT.to_sci_string(_DECIMAL_CONTEXT.normalize(value)) if value else "0"


_FORMS = {
    _Stdlib.Date: TextForm("date", date.isoformat, _Stdlib.Date.fromisoformat, date.isoformat),
    time: TextForm("time", time.isoformat, time.fromisoformat, _instant_text),
    _Stdlib.Datetime: TextForm(
        "datetime", datetime.isoformat, _Stdlib.Datetime.fromisoformat, _instant_text
    ),
    timedelta: TextForm("timedelta", _timedelta_text, _read_timedelta, _timedelta_text),
    Decimal: TextForm("decimal", _DECIMAL_CONTEXT.to_sci_string, Decimal, _decimal_equal_text),
    UUID: TextForm("uuid", str, UUID, str),
}
_BY_NAME = {form.name: form for form in _FORMS.values()}

NAMES = tuple(_BY_NAME)
"""The type names that `write` uses."""
