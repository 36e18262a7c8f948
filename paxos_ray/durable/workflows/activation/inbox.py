"""Buffers a run's signals until its method consumes them (rule "signals accounted for").

When `asyncio.wait` times out, it leaves its tasks running. A leftover task that is blocked in
`receive` would consume the next signal, and nothing would read the result. From journal version 2
on, delivery avoids such tasks where possible. Otherwise, the signal counts as unread until the task
is inspected. The same applies to any task that only calls `receive`, such as those created by
`gather`.

There is no way to know whether the method handled a signal, so an apparently missed signal only
causes a warning.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from itertools import islice
from typing import Any, Final, NamedTuple

from paxos_ray.durable.workflows.client.request_names import (
    REQUEST_MARK,
    describe_signal,
    queue_name,
    request_id_in,
    user_name,
)
from paxos_ray.durable.workflows.futures import RunTask
from paxos_ray.durable.workflows.journal import Entry, Version
from paxos_ray.durable.workflows.loop import RunLoop

_STRANDED: Final = (
    "is waiting for the signal {!r}, but one was delivered to a task that asyncio.wait left "
    "behind. Wait for that task again, or cancel it when the wait ends"
)
_OVERLOOKED: Final = (
    "has lost the signal {!r}: asyncio.wait returned its task together with another, and the "
    "method never inspected it. Handle every task that is done"
)


class Signal(NamedTuple):
    """A signal entry and its number. A journal's signals are numbered from 1."""

    number: int
    entry: Entry


@dataclass(slots=True, eq=False)
class _Receiver:
    """A pending `receive` call.

    Attributes:
        is_whole_task: Whether the task does nothing but this call.
        is_replaced: Whether the method called `receive` again instead of awaiting the task.
    """

    task: RunTask
    future: asyncio.Future[Signal]
    since_ms: int
    is_whole_task: bool
    is_replaced: bool = False


class Inbox:
    """A run's buffered signals.

    `version` is the journal version. `warn` takes a format string and its arguments.
    """

    def __init__(self, loop: RunLoop, version: int, warn: Callable[..., None]) -> None:
        self._loop = loop
        self._warn = warn
        self._avoids_left_tasks = version >= Version.LEFT_TASKS
        self._arrived: dict[str, deque[Signal]] = {}  # keyed by name; no empty queues
        self._receivers: dict[str, list[_Receiver]] = {}  # keyed by name; no empty lists
        self._in_left_tasks: list[tuple[RunTask, Signal]] = []
        self._stranded: dict[str, RunTask] = {}  # keyed by name: a leftover task holding a signal
        self._taken: list[int] = []
        self.unanswered: dict[str, str] = {}
        """Maps the ID of each unanswered request, read or not, to its name."""
        self.total = 0
        """The number of signals that the run has received."""

    def describe_waits(self) -> list[str]:
        """Describe the first few signals that the method is waiting for."""
        if not self._receivers:
            return []
        return [f"the {describe_signal(name)}" for name in islice(self._receivers, 3)]

    def awaited_since_ms(self, name: str) -> int:
        """Return when the method started waiting for a signal, or 0 if it is not waiting."""
        if name.startswith(REQUEST_MARK):
            name = queue_name(user_name(name))
        receivers = self._receivers.get(name)
        return receivers[0].since_ms if receivers else 0

    def count_unread(self) -> int:
        """Return the length of `unread`."""
        return sum(map(len, self._arrived.values())) + len(self._unseen())

    def unread(self) -> list[Entry]:
        """Return the signals that the method has not consumed, in arrival order."""
        signals = self._unseen()
        for arrived in self._arrived.values():
            signals += arrived
        return [signal.entry for signal in sorted(signals)]

    def add(self, entry: Entry) -> None:
        """Buffer a signal. No task is woken until `deliver` is called."""
        self.total += 1
        name = entry.name
        if name.startswith(REQUEST_MARK):
            self.unanswered[request_id_in(name)] = user_name(name)
            name = queue_name(user_name(name))
        self._arrived.setdefault(name, deque()).append(Signal(self.total, entry))

    def deliver(self, main: asyncio.Task[Any] | None) -> None:
        """Deliver signals to waiting tasks until `main` ends, running the loop after each."""
        while self._arrived and main is not None and not (main.done() or self._loop.is_spinning):
            if (found := self._next_receiver()) is None:
                return
            name, receiver = found
            signal = self._pop(name)
            task = receiver.task
            was_left = task.is_left
            if receiver.is_whole_task:
                task.leave_until_seen()
            receiver.future.set_result(signal)
            self._loop.run()
            if task.is_left and task.has_returned(any_value=receiver.is_whole_task):
                self._in_left_tasks.append((task, signal))
                if was_left:
                    self._stranded[name] = task
            else:
                self._taken.append(signal.number)

    def newly_taken(self) -> tuple[int, ...]:
        """Return the numbers of the signals consumed since the last call."""
        if not self.total:
            return ()
        in_tasks = self._in_left_tasks
        self._in_left_tasks = [(task, signal) for task, signal in in_tasks if task.is_left]
        taken = *self._taken, *(signal.number for task, signal in in_tasks if not task.is_left)
        self._taken = []
        if self._stranded:
            self._stranded = {name: task for name, task in self._stranded.items() if task.is_left}
        return taken

    def warn_of_overlooked(self) -> None:
        """Warn about overlooked signals when the method returns or continues as new."""
        for task in self._loop.overlooked:
            if task.is_overlooked:
                self._warn(_OVERLOOKED, user_name(task.signal))

    # -- for the method -------------------------------------------------------------------------

    async def receive(self, name: str, is_whole_task: bool) -> Entry:
        """Wait for the next signal with the given name."""
        for earlier in self._receivers.get(name, ()):
            earlier.is_replaced = earlier.is_whole_task and earlier.task.is_left
        if name in self._stranded and self._stranded.pop(name).is_left:
            self._warn(_STRANDED, user_name(name))
        task: Any = asyncio.current_task()
        task.signal = name if is_whole_task else ""
        if name in self._arrived:
            if not is_whole_task:
                return self.take(name)
            signal = self._pop(name)
            task.leave_until_seen()
            self._in_left_tasks.append((task, signal))
            return signal.entry
        receiver = _Receiver(task, self._loop.create_future(), self._loop.now_ms, is_whole_task)
        receivers = self._receivers.setdefault(name, [])
        receivers.append(receiver)
        try:
            signal = await receiver.future
        finally:
            receivers.remove(receiver)
            if not receivers:
                del self._receivers[name]
        return signal.entry

    def arrived(self, name: str) -> list[Entry]:
        """Return the signals that `take` would return, without consuming them."""
        return [signal.entry for signal in self._arrived.get(name, ())]

    def take(self, name: str) -> Entry:
        """Consume a buffered signal."""
        signal = self._pop(name)
        self._taken.append(signal.number)
        return signal.entry

    def _unseen(self) -> list[Signal]:
        return [signal for task, signal in self._in_left_tasks if task.is_left]

    def _pop(self, name: str) -> Signal:
        signal = self._arrived[name].popleft()
        if not self._arrived[name]:
            del self._arrived[name]
        return signal

    def _next_receiver(self) -> tuple[str, _Receiver] | None:
        """Return the receiver for the oldest signal that has one."""
        names = self._arrived.keys() & self._receivers.keys()
        for name in sorted(names, key=lambda each: self._arrived[each][0].number):
            if (receiver := self._choose(self._receivers[name])) is not None:
                return name, receiver
        return None

    def _choose(self, receivers: list[_Receiver]) -> _Receiver | None:
        if not self._avoids_left_tasks:
            return receivers[0]
        awaited = (each for each in receivers if not each.task.is_left)
        polled = (each for each in receivers if not each.is_replaced)  # e.g. with `task.done()`
        return next(awaited, None) or next(polled, None)
