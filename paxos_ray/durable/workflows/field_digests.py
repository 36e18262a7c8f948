"""Digests of the objects that count only by their type in the identity of a step: records that can
change, tensors and tables. Journals of version 3 have these digests.

There is one digest for each field of each class, however many instances an argument has. So a
timestamp does not hide the other fields, and a class can gain or lose a field.
"""

from __future__ import annotations

import re
import time
import weakref
from collections import defaultdict, deque
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass
from datetime import date
from functools import lru_cache, partial
from hashlib import blake2b
from operator import is_
from types import SimpleNamespace
from typing import Any, Final, NamedTuple

from paxos_ray.durable.workflows.contents import array_content, declared_fields
from paxos_ray.durable.workflows.step_identity import Seen, digest_of, parts_of
from paxos_ray.machines.pickling.array_contents import (
    is_instance,
    is_table,
    table_content,
    tensor_content,
)
from paxos_ray.machines.pickling.user_modules import is_user_module

_VERSION: Final = 3
_ATOMS: Final = frozenset((str, bytes, bytearray, int, float, bool, type(None)))
_LARGE_PARTS: Final = 1_000  # a value with more is not read for each step
_PART_BYTES: Final = 1_000  # so many of a text count as a part
_MAX_KEPT: Final = 8  # large values that allow no weak reference, such as lists
_DAY_S: Final = 86_400
_DATES: Final = "%Y-%m-%d", "%Y%m%d", "%Y/%m/%d", "%d/%m/%Y", "%m/%d/%Y", "%d.%m.%Y"


class FieldName(NamedTuple):
    """Such as `Order.id`. It `is_data` unless it is in an object without `==`, which may be a
    client, whose settings can change without harm."""

    text: str
    is_data: bool = True


ARRAYS: Final = FieldName("")
"""Stands for the tensors and tables that are in no record."""

Digests = dict[FieldName, str | None]
"""A field has None if it holds about the present time. A clock that counts seconds or days would
give the same value in two replays, and another one than in the journal."""


class _Part(NamedTuple):
    """The `digest` of a part has only the classes of its records, whose content is in `fields`."""

    digest: str
    fields: Digests
    has_time: bool = False


@dataclass(slots=True)
class _Large:
    """The `part` of a value holds while that has this `revision`, and the very same `members`."""

    part: _Part
    revision: int
    members: list[Any]
    reference: weakref.ref[Any]
    is_checked: bool = False  # whether it was read again after a step


class FieldReader:
    """Reads the arguments of one run, except for its `actor`."""

    def __init__(self, actor: object) -> None:
        self.with_clocks: set[str] = set()
        """The fields that have had a text with the present date or time. It may be a timestamp
        that stands still for two replays, but also an id."""
        self._actor = actor
        self._large: dict[int, _Large] = {}
        self._kept: deque[object] = deque(maxlen=_MAX_KEPT)
        self._seen: dict[int, tuple[_Part, Any]] = {}  # the value is kept, so that its id is, too
        self._parts_read = 0
        self._clocks_read = 0
        self._now = 0.0
        self._is_after_step = False

    def can_read(self, value: Any) -> bool:
        """Whether there is content in an object that counts by its type."""
        with suppress(Exception):  # the attributes of a user's class can raise anything
            is_array = is_instance(value, "torch", "Tensor") or is_table(value)
            return is_array or self._fields(value) is not None
        return False

    def read(self, argument: Any, is_after_step: bool = False) -> Digests:
        """The digests of one argument; none if it cannot be read. A replay does not read after a
        step, so that must have no effect on later digests."""
        self._now = time.time()
        self._is_after_step = is_after_step
        try:
            return self._part(argument).fields if is_after_step or self._has_any(argument) else {}
        except Exception:  # noqa: BLE001 - also if it is too deep, or a step is changing it
            return {}
        finally:
            self._seen = {}

    def _has_any(self, argument: Any) -> bool:
        """Whether it has content that the identity of its step lacks."""
        if type(argument) in _ATOMS:
            return False
        if id(argument) in self._large or self.can_read(argument):
            return True
        seen = Seen()
        digest_of(argument, _VERSION, seen)
        return any(map(self.can_read, seen.by_type))

    def _part(self, value: Any) -> _Part:
        key = id(value)
        if key in self._seen:
            return self._seen[key][0]
        if key in self._large and self._holds(self._large[key], value):
            return self._large[key].part
        self._seen[key] = _Part("^", {}), value  # for a part that refers back to the value
        parts_before = self._parts_read
        if (content := _array_content(value)) is not None:
            digest = digest_of(content, _VERSION)
            part = _Part(digest, {ARRAYS: digest})
        elif (fields := self._fields(value)) is not None:
            part = self._record(value, fields)
        elif isinstance(value, dict):
            keys = sorted(value, key=partial(digest_of, version=_VERSION))
            part = self._sequence([each for key in keys for each in (key, value[key])])
        elif isinstance(value, set | frozenset | date):
            part = _Part(digest_of(value, _VERSION), {}, self._is_about_now(value))
        else:
            parts = parts_of(value, Seen(), _VERSION)
            part = self._sequence([type(value).__name__] if parts is None else parts)
        if content is not None or self._parts_read - parts_before > _LARGE_PARTS:
            self._remember(value, part, is_array=content is not None)
        self._seen[key] = part, value
        return part

    def _sequence(self, values: Iterable[Any]) -> _Part:
        items = []
        nested = []
        has_time = False
        for value in values:
            if type(value) in _ATOMS:
                items.append(value)
                if type(value) is str:
                    clock = _clock_texts(self._now // 60).search(value, 0, _PART_BYTES)
                    self._clocks_read += clock is not None
                if isinstance(value, str | bytes):
                    self._parts_read += len(value) // _PART_BYTES
                else:
                    has_time = has_time or self._is_about_now(value)
            else:
                part = self._part(value)
                items.append((part.digest,))
                nested.append(part.fields)
                has_time = has_time or part.has_time
        self._parts_read += len(items)
        return _Part(digest_of(items, _VERSION), _merged(nested), has_time)

    def _record(self, record: Any, fields: dict[str, Any]) -> _Part:
        kind: Any = type(record)
        found = []
        for name, value in sorted(fields.items()):
            clocks_before = self._clocks_read
            part = self._sequence([value])
            field = FieldName(f"{kind.__name__}.{name}")
            if self._clocks_read > clocks_before:
                self.with_clocks.add(field.text)
            found.append({field: None if part.has_time else part.digest})
            found.append({each: digest for each, digest in part.fields.items() if each != ARRAYS})
        if kind.__eq__ is object.__eq__ and declared_fields(record) is None:
            found = [{FieldName(name.text, False): each[name] for name in each} for each in found]
        return _Part(kind.__name__, _merged(found))

    def _fields(self, value: Any) -> dict[str, Any] | None:
        """Those that count, by name; None if it is no record."""
        kind = type(value)
        if value is self._actor or kind.__module__.startswith("paxos_ray."):
            return None
        if (declared := declared_fields(value)) is not None:
            model = getattr(kind, "model_fields", {})
            excluded = {name for name, each in model.items() if each.exclude}
            return {each.name: each.value for each in declared if each.name not in excluded}
        is_own = kind is SimpleNamespace or is_user_module(kind.__module__)
        if not is_own or parts_of(value, Seen(), _VERSION) is not None:
            return None
        attributes = getattr(value, "__dict__", {})
        return {name: each for name, each in attributes.items() if not name.startswith("_")}

    def _remember(self, value: Any, part: _Part, is_array: bool) -> None:
        """A replay would take far longer if it read a large value again for each step."""
        members = self._members(value)
        if self._is_after_step or not (members or is_array):
            return
        all_large = self._large
        key = id(value)
        owner = value
        if not type(value).__weakrefoffset__:
            owner = partial(id, value)
            self._kept.append(owner)
        reference = weakref.ref(owner, lambda _: all_large.pop(key, None))
        all_large[key] = _Large(part, _revision(value), members, reference, is_checked=is_array)

    def _holds(self, large: _Large, value: Any) -> bool:
        """This misses a change deep within the value, except by the first step that gets it."""
        if self._is_after_step and not large.is_checked:
            large.is_checked = True
            return False
        members = self._members(value)
        is_same = len(members) == len(large.members) and all(map(is_, members, large.members))
        return is_same and large.revision == _revision(value)

    def _members(self, value: Any) -> list[Any]:
        if isinstance(value, dict):
            return [*value, *value.values()]
        if isinstance(value, list | tuple):
            return list(value)
        return list((self._fields(value) or {}).values())

    def _is_about_now(self, value: Any) -> bool:
        if isinstance(value, date):
            return abs(value.toordinal() - date.fromtimestamp(self._now).toordinal()) <= 1
        if type(value) is not int and type(value) is not float:
            return False
        earliest = self._now - _DAY_S
        latest = self._now + _DAY_S
        return earliest < value < latest or 1000 * earliest < value < 1000 * latest


@lru_cache(maxsize=1)
def _clock_texts(minute: float) -> re.Pattern[str]:
    """Finds the usual forms of the present date in any time zone, and of the time of day."""
    now = 60 * minute
    days = (time.gmtime(now + shift) for shift in (-_DAY_S, 0, _DAY_S))
    texts = [time.strftime(form, day) for day in days for form in _DATES]
    texts += (time.strftime("%H:%M", zone(now)) for zone in (time.gmtime, time.localtime))
    return re.compile("|".join(map(re.escape, texts)))


def _array_content(value: Any) -> list[Any] | None:
    if is_table(value):
        return table_content(value)
    return tensor_content(value) or array_content(value)


def _revision(value: Any) -> int:
    """Torch counts the changes of a tensor in place."""
    is_counted = is_instance(value, "torch", "Tensor") and not value.is_inference()
    return getattr(value, "_version", 0) if is_counted else 0


def _merged(all_digests: Iterable[Digests]) -> Digests:
    by_name: dict[FieldName, list[str | None]] = defaultdict(list)
    for digests in all_digests:
        for name, digest in digests.items():
            by_name[name].append(digest)
    return {name: _joined(digests) for name, digests in by_name.items()}


def _joined(digests: list[str | None]) -> str | None:
    if len(digests) == 1:
        return digests[0]
    return None if None in digests else blake2b(repr(digests).encode(), digest_size=8).hexdigest()
