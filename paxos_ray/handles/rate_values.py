"""Converts the amounts, rates and durations that users pass to a rate limiter.

The state machine checks them again, but its errors are replicated and cannot quote the value.
"""

from collections.abc import Mapping
from datetime import timedelta
from typing import Any

from paxos_ray.machines.errors import InvalidArguments
from paxos_ray.machines.standard.rate_arguments import PAUSE, PERIOD
from paxos_ray.machines.values.checks import native


def plain_arguments(method: str, arguments: tuple[Any, ...]) -> tuple[Any, ...]:
    """Return a call's arguments in the machine's form. Raises `InvalidArguments`."""
    match method, arguments:
        case "acquire" | "estimate", (amount, *rest):
            return _amount(f"{method}: amount", amount), *rest
        case "settle", (receipt, used):
            return receipt, _amount("settle: used", used)
        case "pause", (duration, *rest):
            return _seconds("pause: duration_s", duration, is_period=False), *rest
        case "configure" | "resize", (Mapping() as quotas, *rest):
            return {name: _quota(method, name, quota) for name, quota in quotas.items()}, *rest
        case "configure" | "resize", (_, None) | (_,) if not isinstance(arguments[0], tuple):
            raise InvalidArguments(
                f"{method}: a rate needs period_s, unless it is a dict of quotas"
            )
        case "configure" | "resize", ((rate, period), None) | ((rate, period),) | (rate, period):
            return _whole(f"{method}: rate", rate, 1), _seconds(f"{method}: period_s", period)
    return arguments


def _amount(subject: str, amount: Any) -> Any:
    if type(amount) is int and amount >= 0:
        return amount
    if isinstance(amount, Mapping):
        return {name: _whole(f"{subject}[{name!r}]", each, 0) for name, each in amount.items()}
    return _whole(subject, amount, 0)


def _quota(method: str, name: Any, quota: Any) -> tuple[int, float]:
    if not (isinstance(quota, tuple | list) and len(quota) == 2):
        raise InvalidArguments(
            f"{method}: {name!r} must be a Rate, such as Rate(900, 60), not {quota!r:.40}"
        )
    rate = _whole(f"{method}: the rate of {name!r}", quota[0], 1)
    return rate, _seconds(f"{method}: the period of {name!r}", quota[1])


def _whole(subject: str, given: Any, least: int) -> int:
    value = native(given)
    if type(value) is float and value.is_integer():
        value = int(value)
    if type(value) is not int or value < least:
        raise InvalidArguments(
            f"{subject} must be a whole number of at least {least}, not {given!r:.40}"
        )
    return value


def _seconds(subject: str, given: Any, is_period: bool = True) -> float:
    value: float = given.total_seconds() if isinstance(given, timedelta) else native(given)
    if not is_period and type(value) in (int, float) and value < 0:
        return 0  # the time that an API named has just passed
    kind = PERIOD if is_period else PAUSE
    if not kind.fits(value):
        raise InvalidArguments(f"{subject} must be {kind.description}, not {value!r:.40}")
    return value
