"""Gives every attempt of a step the same arguments, as it would get after a crash."""

from collections import Counter, OrderedDict, defaultdict, deque
from contextlib import suppress
from functools import partial
from typing import Any, Final

_MAPPINGS: Final = (dict, defaultdict, OrderedDict, Counter)
_CONTAINERS: Final = frozenset((list, deque, set, bytearray, *_MAPPINGS))


class FirstArguments:
    """A snapshot of a call's arguments before its first attempt.

    Only standard containers are copied. Other objects, such as clients, are meant to be shared.
    """

    def __init__(self, call: partial[Any]) -> None:
        self._arguments = _copy_all((call.args, call.keywords))

    def restore(self, call: partial[Any]) -> partial[Any]:
        """Return the call for the next attempt, given the previous attempt's call."""
        with suppress(Exception):  # a new item's `__eq__` can raise anything
            if (call.args, call.keywords) == self._arguments:
                return call
        args, keywords = _copy_all(self._arguments)
        return partial(call.func, *args, **keywords)


def _copy_all(arguments: Any) -> Any:
    try:
        return _copy(arguments, {})
    except RecursionError:  # a step with a key takes values of any depth
        return arguments


def _copy(value: Any, copies: dict[int, Any]) -> Any:
    kind = type(value)
    if kind is tuple:
        return tuple([_copy(each, copies) for each in value])
    if kind not in _CONTAINERS:
        return value
    if id(value) not in copies:
        copy = copies[id(value)] = value.copy()  # copy first: another step may be mutating it
        if kind in _MAPPINGS:
            for key, each in list(copy.items()):
                copy[key] = _copy(each, copies)
        elif kind is list or kind is deque:
            items = [_copy(each, copies) for each in copy]
            copy.clear()
            copy.extend(items)
    return copies[id(value)]
