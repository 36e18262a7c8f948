"""Compares the object arguments of steps and messages with the journal (rule "same content")."""

import re
import struct
from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final, NamedTuple
from zlib import crc32

from paxos_ray.durable.workflows.diagnostics.identity_hints import describe_argument
from paxos_ray.durable.workflows.journal import CHANGING
from paxos_ray.durable.workflows.replay.field_digests import ARRAYS, AdvisoryDigest, FieldReader
from paxos_ray.durable.workflows.replay.step_identity import arguments_of, on_earlier_pythons
from paxos_ray.handles.sending import Call

_CHECKSUM: Final = struct.Struct(">I")
_ROW: Final = struct.Struct(">HI6s")  # a `_Place` and its digest

_REMEDY: Final = (
    ". If that field does not matter, declare it with field(compare=False), or in a model with "
    "Field(exclude=True). In new runs, a step with step.options(key=...) can have any arguments"
)
_DIFFERENCE_WARNING: Final = (
    "continues with the recorded outcome, although {}. If %s matters, get it from a step or pass "
    "it as a plain argument"
)


class _Place(NamedTuple):
    """A field in an argument. The function is argument 0, and `field` is a checksum of the name."""

    argument: int
    field: int


_Digests = dict[_Place, bytes]


class _Field(NamedTuple):
    name: str
    is_unsure: bool


class Contents(NamedTuple):
    """A call's field digests and field names."""

    digests: _Digests
    names: dict[_Place, _Field]


class Difference(NamedTuple):
    """A digest that differs between replay and journal. `key` identifies a step or message."""

    key: str
    place: _Place
    digest: bytes


class ArgumentCheck:
    """Compares the arguments of a run's steps with its journal.

    `actor` is the run's actor, and `code` is the version of the actor's class.
    """

    def __init__(self, actor: object, code: str, warn: Callable[[str, str], None]) -> None:
        self._warn = warn
        self._actor = actor
        self._reader = FieldReader(actor)
        self._code = _CHECKSUM.pack(crc32(code.encode()))
        self._recorded: Mapping[str, bytes] = {}
        self._changing: set[int] = set()  # the fields that a replay cannot reproduce
        self._messages: Counter[str] = Counter()
        self._differing: dict[str, _Digests] = {}  # all digests of each differing call, by key
        self.differences: dict[Difference, tuple[_Field, str]] = {}
        """The differences found in a replay, each with its field and an argument description."""
        self.unrecorded: list[tuple[str, bytes]] = []
        """The digests not yet recorded in `Entry.contents`."""

    def begin_replay(self, recorded: Mapping[str, bytes], changing: bytes) -> None:
        """Start comparing calls with the given parts of a `History`."""
        self._recorded = recorded
        self._changing = {field for (field,) in _CHECKSUM.iter_unpack(changing)}

    def end_replay(self) -> None:
        """Stop comparing calls and start recording them."""
        self._recorded = {}
        self._differing = {}
        self.differences = {}

    @property
    def is_unsure(self) -> bool:
        """Whether a second replay must pass values to `note_given`."""
        return any(field.is_unsure for field, _ in self.differences.values())

    def note_given(self, value: Any) -> None:
        """Record a value that the method receives: its arguments, a step result or a signal."""
        self._reader.note_given(value)

    def can_read(self, objects: Iterable[Any]) -> bool:
        """Return whether any of the objects identified only by type has readable content."""
        return any(map(self._reader.can_read, objects))

    def add_step(self, key: str, name: str, call: Call) -> Contents:
        """Compare or record the arguments of a step call."""
        return self._add(key, f"the step {name}", call)

    def add_message(self, recipient: str, call: Call) -> None:
        """Compare or record the arguments of a message; see `Entry.sent`."""
        self._messages[recipient] += 1
        name, _, _ = recipient.rpartition(":")
        self._add(f"{recipient}:{self._messages[recipient]}", f"a message to {name}", call)

    def end_step(self, call: Call, before: Contents) -> None:
        """Stop comparing fields that a step mutated, because a replay does not run the step."""
        if before.digests:
            after = self._read(call, before)
            for place, _ in sorted(before.digests.items() ^ after.digests.items()):
                self._ignore(place.field)

    def misfit(self, second: ArgumentCheck, earlier: ArgumentCheck | None) -> str:
        """Return why the run cannot continue, given a second replay, or "" if it can.

        A value that differs between the two replays, such as a fresh ID, says nothing about the
        code. Neither does a difference that also occurs with the run's earlier code, such as
        today's date.
        """
        lasting = {each: it for each, it in second.differences.items() if each in self.differences}
        moved = self._moved(lasting, second)
        for each, (field, description) in lasting.items():
            if earlier is None:
                is_by_new_code = not self._recorded[each.key].startswith(self._code)
            else:
                is_by_new_code = each not in earlier.differences
            if each.key in moved:
                return description + ", and is that of another step"
            if is_by_new_code and not field.is_unsure:
                return description + ("" if field.name == ARRAYS else _REMEDY)
        for field, description in lasting.values():
            # Warnings with identical text are rate limited, so each field gets its own text.
            name = re.split(r"[^\w.]", field.name)[0] or "that value"
            self._warn(_DIFFERENCE_WARNING % name, description)
        return ""

    def _moved(self, lasting: Iterable[Difference], second: ArgumentCheck) -> set[str]:
        """Return the keys of calls whose content was recorded for a different call.

        The other call must differ too, because a clock can reach the value recorded for a later
        call.
        """
        keys = {each.key for each in lasting}
        ignored = set(self._changing)
        ignored.update(each.place.field for each in self.differences.keys() ^ second.differences)

        def content(digests: _Digests) -> frozenset[tuple[_Place, bytes]]:
            return frozenset(each for each in digests.items() if each[0].field not in ignored)

        recorded = {key: content(_unpack(self._recorded[key])) for key in keys}
        contents = set(recorded.values())
        present = {key: content(self._differing[key]) for key in keys}
        return {key for key, each in present.items() if each in contents and each != recorded[key]}

    def _add(self, key: str, subject: str, call: Call) -> Contents:
        contents = self._read(call)
        if key in self._recorded:
            self._compare(key, subject, call, contents)
        elif contents.digests:
            rows = (_ROW.pack(*place, digest) for place, digest in contents.digests.items())
            self.unrecorded.append((key, self._code + b"".join(rows)))
        return contents

    def _compare(self, key: str, subject: str, call: Call, contents: Contents) -> None:
        recorded = _unpack(self._recorded[key])
        if all(recorded.get(place, each) == each for place, each in contents.digests.items()):
            return
        earlier = [*on_earlier_pythons(lambda: self._read(call, None, FieldReader(self._actor)))]
        for place, digest in contents.digests.items():
            if recorded.get(place) not in (None, digest, *(e.digests.get(place) for e in earlier)):
                field = contents.names[place]
                what = describe_argument(call, place.argument)
                if field.name != ARRAYS:
                    what = f"{field.name} in {what}"
                description = f"the journal has {subject} with other arguments: {what} differs"
                self.differences[Difference(key, place, digest)] = field, description
                self._differing[key] = contents.digests

    def _read(
        self, call: Call, before: Contents | None = None, reader: FieldReader | None = None
    ) -> Contents:
        """Digest a call's arguments. After a step, read only those with digests in `before`."""
        contents = Contents({}, {})
        arguments = arguments_of(call)[: 1 << 16]
        numbers = {each.argument for each in before.digests} if before else range(len(arguments))
        for number in sorted(numbers):
            for name, digest in (
                (reader or self._reader).read(arguments[number], bool(before)).items()
            ):
                place = _Place(number, crc32(name.encode("utf-8", "surrogatepass")))
                if place.field not in self._changing:
                    contents.digests[place] = bytes.fromhex(digest)[:6]
                    contents.names[place] = _Field(name, type(digest) is AdvisoryDigest)
        return contents

    def _ignore(self, field: int) -> None:
        if field not in self._changing:
            self._changing.add(field)
            self.unrecorded.append((CHANGING, _CHECKSUM.pack(field)))


def _unpack(packed: bytes) -> _Digests:
    rows = _ROW.iter_unpack(packed[_CHECKSUM.size :])
    return {_Place(argument, field): digest for argument, field, digest in rows}
