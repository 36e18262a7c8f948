"""Adds a run's mark to each line that its method or steps write to stdout or stderr.

All runs in a host share these streams, and `print` writes a line in several pieces, so each step's
output is buffered until the line is complete. Output from other code passes through unchanged.
"""

import io
import sys
import threading
import time
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cache
from typing import Any, Final, TextIO

from paxos_ray.durable.runtime.observability.log_records import current_mark, is_muted
from paxos_ray.durable.workflow_contexts.step import StepContext
from paxos_ray.durable.workflows.diagnostics.marked_lines import MAX_LINE_BYTES, with_mark
from paxos_ray.machines.context import current_context
from paxos_ray.system.fork_safety import ForkStep, on_fork

_FLUSH_INTERVAL_S: Final = 1.0


@cache
def mark_output() -> None:
    """Make `sys.stdout` and `sys.stderr` mark the lines that runs write.

    Use only in a host that has a dedicated process.
    """
    sys.stdout = _replace(sys.stdout)
    sys.stderr = _replace(sys.stderr)


def _replace(stream: TextIO) -> TextIO:
    buffer = MarkingBuffer(stream)
    on_fork(ForkStep.OUTPUT, in_child=buffer.reset)
    threading.Thread(target=buffer.flush_regularly, name="paxos_ray output", daemon=True).start()
    # Handlers created earlier, such as in a worker setup hook, still use the old stream.
    stream.write = buffer.text.write  # type: ignore[method-assign]
    return buffer.text


@dataclass(slots=True)
class _OpenLine:
    """The output of a step or method since its last newline."""

    context: object
    mark: str
    data: bytearray = field(default_factory=bytearray)
    is_old: bool = False

    @property
    def is_of_ended_step(self) -> bool:
        context = self.context
        return isinstance(context, StepContext) and context._attempt.is_over  # noqa: SLF001


class MarkingBuffer(io.BufferedIOBase):
    """Writes to the binary layer of `stream`. The `text` attribute replaces that stream."""

    def __init__(self, stream: TextIO) -> None:
        self._stream = stream  # its finalizer would close the target
        self._target = stream.buffer
        self._is_within_line = False
        self.name = getattr(stream, "name", "")
        self.reset()
        self.text = io.TextIOWrapper(self, stream.encoding, stream.errors, write_through=True)

    def reset(self) -> None:
        """Reset the state, so that a fork neither repeats lines nor inherits a held lock."""
        self._lock = threading.RLock()  # a finalizer may print at any time
        self._has_open_lines = threading.Event()
        self._open_lines: dict[tuple[int, str], _OpenLine] = {}

    def write(self, data: Any) -> int:
        """See `io.BufferedIOBase`."""
        content = bytes(memoryview(data))
        if is_muted():
            return len(content)
        mark = current_mark()
        with self._lock:
            if mark:
                self._collect(content, mark)
            else:
                self._send(content)
        return len(content)

    def flush_regularly(self) -> None:
        """Flush incomplete lines, such as progress bars, after a short delay. Never returns."""
        while self._has_open_lines.wait():
            with suppress(OSError):  # the disk may be full
                self.flush_old()
            time.sleep(_FLUSH_INTERVAL_S)

    def flush_old(self) -> None:
        """Flush the incomplete lines that were already pending at the previous call."""
        with self._lock:
            for key, line in self._open_lines.copy().items():
                if line.is_old:
                    self._end(key)
                line.is_old = True
            if not self._open_lines:
                self._has_open_lines.clear()

    def writable(self) -> bool:
        """See `io.IOBase`."""
        return True

    def fileno(self) -> int:
        """See `io.IOBase`."""
        return self._target.fileno()

    def close(self) -> None:
        """Do nothing, because other runs need the stream."""

    def _collect(self, content: bytes, mark: str) -> None:
        own_key = id(current_context.get()), mark
        for key, line in self._open_lines.copy().items():
            if line.mark == mark and key != own_key and line.is_of_ended_step:
                self._end(key)  # so that it precedes the run's later output
        if content.endswith(b"\n") and mark.encode() in content:  # a record that shows its mark
            self._end(own_key)
            self._send_lines(content)
            return
        complete, line_break, rest = content.rpartition(b"\n")
        if line_break:
            self._open_line(own_key, mark).data += complete
            self._end(own_key)
        if rest:
            line = self._open_line(own_key, mark)
            line.data += rest
            if len(line.data) >= MAX_LINE_BYTES:
                self._end(own_key)
            elif not self._has_open_lines.is_set():
                self._has_open_lines.set()

    def _open_line(self, key: tuple[int, str], mark: str) -> _OpenLine:
        return self._open_lines.setdefault(key, _OpenLine(current_context.get(), mark))

    def _end(self, key: tuple[int, str]) -> None:
        line = self._open_lines.pop(key, None)
        if line is not None:
            self._send_lines(with_mark(bytes(line.data), line.mark) + b"\n")

    def _send_lines(self, lines: bytes) -> None:
        """Write a run's lines, starting on a new line so that other output is not marked too."""
        self._send(b"\n" + lines if self._is_within_line else lines)

    def _send(self, content: bytes) -> None:
        if content:
            self._target.write(content)
            self._target.flush()
            self._is_within_line = not content.endswith(b"\n")
