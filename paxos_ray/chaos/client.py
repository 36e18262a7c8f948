"""A client process: calls objects of the island, and reports its calls to a ledger.

If a client is killed, its last writes may still be applied long after. So a client makes a write
only after the ledger has confirmed its report. While it cannot reach the ledger, it only reads.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Sequence
from itertools import count, islice
from typing import Any

from paxos_ray.chaos.checks import Told
from paxos_ray.chaos.random_calls import BURST, PATIENCE_S, Habit, Load, Wish, own
from paxos_ray.chaos.ray_support import Ledger, Moment, moment
from paxos_ray.island.island import Island
from paxos_ray.simulation.histories.history import Operation
from paxos_ray.transport.registry import connect
from paxos_ray.wire.errors import IslandShutDown, OutcomeUnknown, Overloaded, TimedOut
from paxos_ray.wire.signing import Credentials

DRIFT = 200e-6
"""How fast the clocks of two machines drift apart, at most, in seconds per second."""

_COMPARISONS = 5
_FIND_S = 60.0
_TELL_S = 1.0
_TELL_EACH_S = 0.5
_END_S = 20.0
_TROUBLES = 5


def run(island: str, credentials: Credentials, name: str, load: Load, ledger: Ledger) -> None:
    """Run the client `name` to its end. This is a Ray task."""
    Client(_find(island, credentials), name, load, ledger).run()


def _find(island: str, credentials: Credentials) -> Island:
    """The island. Tries for a minute, since faults may hit the services that are needed for it."""
    deadline = time.monotonic() + _FIND_S
    while True:
        try:
            return Island(island, connect(island, credentials))
        except Exception:
            if time.monotonic() > deadline:
                raise
            time.sleep(0.2)


class Client:
    """One client. In the history, each of its threads is a client of its own: `name/0`, `name/1`,
    …, `name/own`."""

    def __init__(self, island: Island, name: str, load: Load, ledger: Ledger) -> None:
        self._island = island
        self._name = name
        self._load = load
        self._clock = Clock.compare(ledger.moment, moment)
        self._diary = Diary(ledger)
        self._numbers = count(1)
        self._stop = threading.Event()

    def run(self) -> None:
        """Make calls until the ledger is closed or the time is up. Then send the remaining
        reports."""
        work = [(self._call_on, f"{self._name}/{number}") for number in range(self._load.callers)]
        work.append((self._count_on, f"{self._name}/own"))
        threads = [
            threading.Thread(target=self._watched, args=each, name=each[1], daemon=True)
            for each in work
        ]
        for thread in threads:
            thread.start()
        while not self._diary.closed and self._elapsed_s() < self._load.seconds:
            time.sleep(_TELL_EACH_S)
            self._diary.send()
        self._stop.set()
        for thread in threads:
            thread.join(PATIENCE_S + _END_S)
        self._diary.finish()

    def _watched(self, work: Callable[[str], None], caller: str) -> None:
        troubles = 0
        while not self._stop.is_set():
            try:
                work(caller)
            except Exception as error:  # noqa: BLE001 - the checks at the end report it
                self._diary.note(f"{type(error).__name__}: {error}")
                troubles += 1
                if troubles >= _TROUBLES or isinstance(error, IslandShutDown):
                    return

    def _elapsed_s(self) -> float:
        return (self._clock.early() - self._load.began_ns) / 1e9

    # -- calls ----------------------------------------------------------------------------

    def _call_on(self, caller: str) -> None:
        """Make one call after the other on objects that all clients share."""
        habit = Habit(self._load.run, caller, self._load.seed)
        while not self._stop.wait(habit.pause_s(self._load.rate)):
            wish = habit.next(self._elapsed_s())
            told = self._told(caller, next(self._numbers), wish)
            if wish.writes and not self._diary.announce([told]):
                wish = habit.read(self._elapsed_s())
                told = self._told(caller, next(self._numbers), wish)
            for result in self._make([told], wish.patience_s):
                habit.told(wish, result)

    def _count_on(self, caller: str) -> None:
        """Increment the counter of this client alone, `BURST` times at once, and each time by a
        different amount."""
        object = own(self._load.run, self._name)
        habit = Habit(self._load.run, caller, self._load.seed)
        while not self._stop.wait(habit.pause_s(self._load.rate / BURST)):
            calls = [
                self._told(caller, n, Wish(object, "increment", (n,), PATIENCE_S))
                for n in islice(self._numbers, BURST)
            ]
            while not self._diary.announce(calls):
                if self._stop.is_set():
                    return
            self._make(calls, PATIENCE_S)

    def _told(self, caller: str, number: int, wish: Wish) -> Told:
        began = self._clock.early()
        return Told(
            number, Operation(caller, wish.object, wish.method, wish.arguments, began, None)
        )

    def _make(self, calls: Sequence[Told], patience_s: float) -> list[Any]:
        """Make these calls at once, and report their ends. Returns the results that came within
        `patience_s` seconds each."""
        results, sent = [], []
        for number, call, _ in calls:
            call = call._replace(invoked=self._clock.early())
            method = getattr(self._island.counter(call.object), call.method)
            sent.append((number, call, method.remote(*call.arguments)))
        for number, call, response in sent:
            try:
                result = response.result(patience_s)
            except (OutcomeUnknown, TimedOut, Overloaded):
                self._diary.note(Told(number, call, self._clock.late()))
            else:
                ended = self._clock.late()
                self._diary.note(Told(number, call._replace(returned=ended, result=result), ended))
                results.append(result)
        return results


class Diary:
    """Sends the reports of a client to the ledger: at once before a write, and from time to time
    for outcomes."""

    def __init__(self, ledger: Ledger) -> None:
        self._ledger = ledger
        self._lock = threading.Lock()
        self._notes: list[Any] = []
        self.closed = False

    def note(self, news: Told | str) -> None:
        """Add a report that `send` will send."""
        with self._lock:
            self._notes.append(news)

    def announce(self, calls: Sequence[Told]) -> bool:
        """Report calls before they are made. Returns False if the ledger has not confirmed it."""
        try:
            self._ledger.tell(calls, _TELL_S)
        except TimedOut:
            return False
        return True

    def send(self) -> bool:
        """Send all reports that were added. Returns whether the ledger has confirmed them."""
        with self._lock:
            notes = list(self._notes)
        try:
            self.closed = self._ledger.tell(notes, _TELL_S)
        except TimedOut:
            return False
        with self._lock:
            del self._notes[: len(notes)]
        return True

    def finish(self) -> None:
        """Repeat `send` until it succeeds, for at most 20 seconds."""
        deadline = time.monotonic() + _END_S
        while not self.send() and time.monotonic() < deadline:
            pass


class Clock:
    """An estimate of the monotonic clock of the machine that checks the calls, in ns: at this
    moment, its time is between `early()` and `late()`. So the interval of a call never becomes
    shorter by the conversion, and the check does not find errors that are none."""

    def __init__(self, offset_ns: int, slack_ns: int, same: bool) -> None:
        self._offset_ns = offset_ns
        self._slack_ns = slack_ns
        self._same = same
        self._set_at = time.monotonic_ns()

    @classmethod
    def compare(cls, there: Callable[[], Moment], here: Callable[[], Moment]) -> Clock:
        """The clock of `there`, compared with the one of this machine, `here`. Asks for the time
        several times: the fastest answer gives the best estimate."""
        best: tuple[int, int] | None = None
        for _ in range(_COMPARISONS):
            before, told, after = here(), there(), here()
            if told.boot and told.boot == before.boot:
                return cls(0, 0, same=True)
            half = (after.ns - before.ns) // 2 + 1
            if best is None or half < best[0]:
                best = (half, told.ns - before.ns - half)
        assert best is not None
        return cls(best[1], best[0], same=False)

    def early(self) -> int:
        """A time that is not later than now, for the beginning of a call."""
        now = time.monotonic_ns()
        return now + self._offset_ns - self._slack(now)

    def late(self) -> int:
        """A time that is not earlier than now, for the end of a call."""
        now = time.monotonic_ns()
        return now + self._offset_ns + self._slack(now)

    def _slack(self, now: int) -> int:
        return 0 if self._same else self._slack_ns + int(DRIFT * (now - self._set_at))
