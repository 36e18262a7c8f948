"""A Legislator that writes each call and its result to a record.

Each call takes one line, which contains the full arguments, the result, and the Legislator's state
if it changed. Results contain digests instead of log entries, which are already in the record.
`replay` makes the same calls on a new Legislator, which must write the same lines.
"""

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from functools import wraps
from json.encoder import encode_basestring_ascii as quoted
from typing import Any

from paxos_ray.core.legislator import Legislator
from paxos_ray.core.messages import Outcome, Pulse
from paxos_ray.machines.user_code.annotations import signature_of
from paxos_ray.recording.encoding import Encoder
from paxos_ray.recording.files import (
    FORMAT,
    SUFFIX,
    VERSION,
    RecordExists,
    RecordFile,
    Unrecordable,
    safe_name,
    seal,
)
from paxos_ray.storage.paths import PathName, local_path

Sink = Callable[[bytes], object]
"""A callback that receives complete lines."""

RECORDED = {
    name: tuple(signature_of(getattr(Legislator, name)).parameters)[1:]
    for name in (
        *("bootstrap", "refound", "join", "resume", "retire", "embark", "acclimate", "emigrate"),
        *("enqueue", "confirm", "hand_over", "outbox", "sent", "receive", "unreachable", "tick"),
        *("stored", "release_log"),
    )
}
"""The methods that can change a Legislator, with their parameter names.

`outcomes` and `wakeup` are also recorded, but without the state.
"""

_MAX_BUFFERED_BYTES = 1 << 18  # lines waiting for `flush`
_MAX_OPEN_PULSES = 64  # pulses that `outbox` returned and that await their results
_SIGNATURE = signature_of(Legislator)


class Recorder(Legislator):
    """A Legislator that records every call.

    If an argument is neither a plain value (None, number, string, bytes, list, tuple or dict) nor a
    core type, the method raises `Unrecordable` and changes nothing. `sent` and `receive` record the
    type's name instead, because a peer may send anything.

    Args:
        id: The citizen's ID.
        to: Called with complete lines on each `flush`, or earlier if the buffer fills up. If it
            raises, the exception propagates after the recorded call has taken effect.
        **options: Passed to `Legislator`.
    """

    def __init__(self, id: str, *, to: Sink, **options: Any) -> None:
        super().__init__(id, **options)
        self._to = to
        self._encoder = encoder = Encoder()
        self._pieces: list[bytes] = []  # buffered line fragments
        self._buffered_bytes = 0
        self._checksum = 0
        self._open_pulses: dict[str, Pulse] = {}
        self._last_state: tuple[object, ...] = ()
        forms = {"properties": self._properties, "pulse": self._pulse, "replies": encoder.replies}
        self._templates = {
            name: (
                "".join([f'{{"call":"{name}"', *(f',"{argument}":%s' for argument in arguments)]),
                [forms.get(argument, encoder.value) for argument in arguments],
            )
            for name, arguments in RECORDED.items()
        }
        bound = _SIGNATURE.bind(id, **options)
        bound.apply_defaults()
        settings = {name: value for name, value in bound.arguments.items() if name != "id"}
        self._line(
            f'{{"format":"{FORMAT}","version":{VERSION},"id":{quoted(id)},'
            f'"options":{encoder.mapping(settings, encoder.value)}'
        )
        self.flush()

    def flush(self) -> None:
        """Write all buffered lines. Call this before using the Legislator's results."""
        if self._buffered_bytes:
            lines = b"".join(self._pieces)
            self._pieces.clear()
            self._buffered_bytes = 0
            self._to(lines)

    def given(self, id: str) -> Pulse:
        """Look up a pulse that `outbox` returned and that was not yet passed to `sent`.

        Raises `KeyError` if there is none with this ID.
        """
        return self._open_pulses[id]

    def outcomes(self) -> tuple[Outcome, ...]:
        """See `Legislator.outcomes`."""
        outcomes = super().outcomes()
        text = self._encoder.outcomes(outcomes) if outcomes else "[]"
        self._line(f'{{"call":"outcomes","gives":{text}')
        return outcomes

    @property
    def wakeup(self) -> int | None:
        """See `Legislator.wakeup`. The value is recorded so that replay can compare it."""
        wakeup = super().wakeup
        self._line(f'{{"call":"wakeup","gives":{"null" if wakeup is None else wakeup}')
        return wakeup

    # -- lines -------------------------------------------------------------------------------

    def _call(self, name: str, arguments: tuple[Any, ...]) -> Any:
        """Call one of the `RECORDED` methods and write its line.

        Exceptions are recorded and re-raised.
        """
        text = self._arguments(name, arguments)
        try:
            result = getattr(Legislator, name)(self, *arguments)
        except Exception as error:
            self._line(f'{text},"raises":{quoted(type(error).__name__)}{self._state_changed()}')
            raise
        if result is not None or name == "outbox":
            text = f'{text},"gives":{self._encoder.result(result)}'
        self._line(f"{text}{self._state_changed()}")
        if type(result) is Pulse:
            self._open_pulses[result.id] = result
            if len(self._open_pulses) > _MAX_OPEN_PULSES:
                del self._open_pulses[next(iter(self._open_pulses))]
        return result

    def _arguments(self, name: str, arguments: tuple[Any, ...]) -> str:
        """Encode the start of a call's line. Raises `Unrecordable`."""
        template, forms = self._templates[name]
        text = template % tuple([form(value) for form, value in zip(forms, arguments, strict=True)])
        if self._encoder.foreign is not None:
            foreign, self._encoder.foreign = self._encoder.foreign, None
            if name not in ("sent", "receive"):
                raise Unrecordable(f"an argument of {name} cannot be recorded: {foreign}")
        return text

    def _properties(self, properties: object) -> str:
        plain = dict(properties) if isinstance(properties, Mapping) else properties
        return self._encoder.value(plain)

    def _pulse(self, pulse: object) -> str:
        """Encode the pulse passed to `sent`, by ID if this Legislator created it."""
        if type(pulse) is Pulse and self._open_pulses.get(pulse.id) is pulse:
            del self._open_pulses[pulse.id]
            return quoted(pulse.id)
        value = self._encoder.value(pulse)
        return f'{{"!":{value}}}' if type(pulse) is str else value

    def _state_changed(self) -> str:
        """Return the end of a call's line: the state, if it changed since last written."""
        register, minimum, stateful = self.register, self.minimum, self.stateful
        recorded = None if register is None else (register.ballot, register.entries[-1].position)
        donor = None if stateful else self.donor
        summary = (self.leader, self.collapsed, self.top, minimum, self.promised)
        state = (*summary, recorded, stateful, donor)
        if state == self._last_state:
            return ""
        self._last_state = state
        leader, collapsed, top, _, promised = summary
        role = "stands" if collapsed else "leads" if leader == self.id else f"follows {leader}"
        text = f"{role} at {top}, minimum {minimum}, promised {promised}"
        if recorded is not None:
            text += f", register {recorded[0]} to {recorded[1]}"
        if not stateful:
            text += f", without state, donor {donor}"
        return f',"state":{quoted(text)}'

    def _line(self, text: str) -> None:
        content = text.encode("ascii")
        tail, self._checksum = seal(content, self._checksum)
        self._pieces += (content, tail)
        self._buffered_bytes += len(content)
        if self._buffered_bytes > _MAX_BUFFERED_BYTES:
            self.flush()


def _recorded(name: str) -> Callable[..., Any]:
    """Build the `Recorder` wrapper for the named method."""
    method = getattr(Legislator, name)
    arity = len(RECORDED[name])

    @wraps(method)
    def recorded(self: Recorder, *arguments: Any, **named: Any) -> Any:
        if named or len(arguments) != arity:
            bound = signature_of(method).bind(self, *arguments, **named)
            bound.apply_defaults()
            arguments = bound.args[1:]
        return self._call(name, arguments)

    return recorded


for _name in RECORDED:
    setattr(Recorder, _name, _recorded(_name))


class Recording:
    """A factory for recorders that each write one file in a directory.

    Call it in place of `Legislator`. Call `close` afterward, or use it as a context
    manager. Files are named after the citizen's ID; later citizens with the same ID use `id.2`,
    `id.3` and so on.

    Attributes:
        failed: The last error from creating or writing a file.

    Raises:
        RecordExists: The directory already contains records.
    """

    def __init__(self, directory: PathName) -> None:
        directory = local_path(directory)
        if any(directory.glob(f"*{SUFFIX}")):
            raise RecordExists(f"there are records in {directory} already")
        self.directory = directory
        self.failed: OSError | None = None
        self._recorders: list[tuple[str, Recorder, RecordFile]] = []

    def __call__(self, id: str, **options: Any) -> Recorder:
        """Create a recorder. Raises `OSError` or anything that `Legislator` raises."""
        incarnation = 1 + sum(id == other for other, _, _ in self._recorders)
        name = safe_name(id) + ("" if incarnation == 1 else f".{incarnation}")
        with self._noting_errors():
            file = RecordFile(self.directory / f"{name}{SUFFIX}")

        def append(lines: bytes) -> None:
            with self._noting_errors():
                file.append(lines)

        recorder = Recorder(id, to=append, **options)
        self._recorders.append((id, recorder, file))
        return recorder

    @contextmanager
    def _noting_errors(self) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            self.failed = error
            raise

    def close(self) -> None:
        """Write the remaining lines and close all files."""
        for _, recorder, file in self._recorders:
            recorder.flush()
            file.close()

    def __enter__(self) -> Recording:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
