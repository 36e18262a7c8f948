"""The arguments of a rate limiter's methods, and the forms in which it stores them.

The kinds are pickled with handles' methods, which other releases must be able to load. Their
functions must therefore not refer to the functions of this module.
"""

from collections.abc import Mapping
from contextlib import suppress
from math import ceil
from typing import Any, Final
from uuid import UUID

from paxos_ray.machines.context import Context
from paxos_ray.machines.errors import InvalidArguments
from paxos_ray.machines.standard.base import Standard
from paxos_ray.machines.standard.method_spec import change
from paxos_ray.machines.standard.rate_clock import MAX_PERIOD_S, MIN_PERIOD_S
from paxos_ray.machines.values.argument_kinds import FLAG, POSITIVE, TEXT, ArgumentKind, maybe
from paxos_ray.machines.values.checks import Duration, seconds
from paxos_ray.machines.values.reprs import describe_number

type Key = str | int | UUID
type Amount = int | Mapping[str, int]
type Rates = int | Mapping[str, tuple[int, Duration]]

type Amounts = tuple[tuple[str, int], ...]
"""Positive amounts, each after its quota's name."""

UNNAMED: Final = ""
"""The name of the quota of a limiter that has only a rate."""

ALL_KEYS: Final = "\uffff\0"
"""Begins the stored form of integers and UUIDs. Unicode reserves U+FFFF for such purposes."""

_OFFSET: Final = 1 << 64  # added to integers so that negative ones sort correctly as strings
_MAX_QUOTAS: Final = 16

PERIOD: Final = ArgumentKind(
    "a number of seconds, from 1 ms to 366 days",
    lambda value: type(value) in (int, float) and MIN_PERIOD_S <= value <= MAX_PERIOD_S,
)
PAUSE: Final = ArgumentKind(
    "a number of seconds, from 0 to 366 days",
    lambda value: type(value) in (int, float) and 0 <= value <= MAX_PERIOD_S,
)
KEY: Final = ArgumentKind(
    "a string, an integer of at most 64 bits, or a UUID",
    lambda value: type(value) in (str, UUID) or (type(value) is int and abs(value) < _OFFSET),
    depth=1,  # so that a subclass of UUID is converted
)
OPTIONAL_KEY: Final = maybe(KEY)._replace(depth=KEY.depth)
_NAMED: Final = ArgumentKind(
    "a dict with names as its keys",
    lambda value: (
        type(value) is dict
        and 0 < len(value) <= _MAX_QUOTAS
        and all(type(name) is str and name for name in value)
    ),
)
AMOUNT: Final = ArgumentKind(
    'an integer of at least 0, or a dict of them by quota, such as {"tokens": 500}',
    lambda value: (
        value >= 0
        if type(value) is int
        else _NAMED.fits(value) and all(type(each) is int and each >= 0 for each in value.values())
    ),
    depth=1,
)
RATES: Final = ArgumentKind(
    f'a positive integer, or a dict of 1 to {_MAX_QUOTAS} quotas, like {{"tokens": Rate(900, 60)}}',
    lambda value: (
        POSITIVE.fits(value)
        or (
            _NAMED.fits(value)
            and all(type(each) in (tuple, list) and len(each) == 2 for each in value.values())
            and all(POSITIVE.fits(rate) and PERIOD.fits(period) for rate, period in value.values())
        )
    ),
    depth=2,
)


class EarlierForms(Standard):
    """The methods that accepted fewer arguments below `Feature.SEVERAL_QUOTAS`."""

    @change(rate=POSITIVE, period_s=PERIOD)
    def configure(self, context: Context, rate: int, period_s: float) -> None:
        """See `RateLimiter.configure`."""

    @change(rate=POSITIVE, period_s=PERIOD)
    def resize(self, context: Context, rate: int, period_s: float) -> None:
        """See `RateLimiter.resize`."""

    @change(amount=POSITIVE, key=TEXT, wait=FLAG)
    def acquire(self, context: Context, amount: int = 1, key: str = "", wait: bool = True) -> None:
        """See `RateLimiter.acquire`."""

    @change(amount=POSITIVE, key=TEXT)
    def estimate(self, context: Context, amount: int, key: str) -> None:
        """See `RateLimiter.estimate`."""


def stored_key(key: Key) -> str:
    """Encode a key as a string. Strings sort first, and almost always stay as they are."""
    if isinstance(key, str):
        return f"{ALL_KEYS}s{key}" if key.startswith(ALL_KEYS) else key
    return f"{ALL_KEYS}u{key.hex}" if isinstance(key, UUID) else f"{ALL_KEYS}i{key + _OFFSET:017x}"


def key_in(stored: str) -> Key:
    """Decode the output of `stored_key`, or a string that an earlier level stored."""
    if stored.startswith(ALL_KEYS):
        with suppress(ValueError):
            kind, rest = stored[2:3], stored[3:]
            return rest if kind == "s" else UUID(rest) if kind == "u" else int(rest, 16) - _OFFSET
    return stored


def by_quota(amount: Amount) -> Mapping[str, int]:
    """Return an amount for each quota that the argument names."""
    return {UNNAMED: amount} if isinstance(amount, int) else amount


def as_given(values: Mapping[str, Any]) -> Any:
    """Return the unnamed quota's value by itself, or the named quotas' values in a dict."""
    return values[UNNAMED] if UNNAMED in values else dict(values)


def rates_in(rate: Rates, period_s: Duration | None) -> dict[str, tuple[int, int]]:
    """Return each quota's rate and period in milliseconds. Raises `InvalidArguments`."""
    if isinstance(rate, int) and period_s is not None:
        return {UNNAMED: (rate, in_ms(period_s))}
    if isinstance(rate, int) or period_s is not None:
        raise InvalidArguments("pass a rate and period_s, or a dict of quotas without period_s")
    return {name: (amount, in_ms(period)) for name, (amount, period) in rate.items()}


def in_ms(duration_s: Duration) -> int:
    """Round up, so that the limiter is never more permissive than it was asked to be."""
    return ceil(round(1000 * seconds("period_s", duration_s), 3))


def describe_rates(rates: Mapping[str, tuple[int, int]]) -> str:
    """Describe the result of `rates_in`, such as `5 per 60 s` or `900 tokens per 60 s`."""
    return " and ".join(
        f"{describe_number(rate)}{name and ' '}{name} per {period_ms / 1000:.12g} s"
        for name, (rate, period_ms) in rates.items()
    )
