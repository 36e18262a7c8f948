"""An island in one process, in virtual time, with every message under the test's control.

`Island("abc", "de")` starts with a working government: majority a (leader), b, c and minority d, e.
A test can then take single pulses, deliver single envelopes, return any replies, or let everything
run. `check` compares all logs, position by position.
"""

import inspect
import textwrap
from collections.abc import Callable, Iterable, Mapping
from typing import Any

import pytest

from paxos_ray.core import Ballot, Citizen, Government, Legislator, Position, Pulse, Receipt, Reply
from paxos_ray.core.log import Entry
from paxos_ray.core.messages import Synchronize

REPUBLIC = "rome"
PING = 100
TIMEOUT = 1_000


def cookie_of(id: str) -> str:
    return f"{id}-cookie"


def citizen(id: str, cookie: str | None = None) -> Citizen:
    return Citizen(id=id, properties={"name": id}, cookie=cookie or cookie_of(id))


def government(
    majority: Iterable[str],
    minority: Iterable[str] = (),
    constituents: Iterable[str] = (),
    *,
    number: int | None = None,
    acclimated: Iterable[str] | None = None,
) -> Government:
    """Return a government with these citizens, which joined in this order. By default all have the
    application's state."""
    seats = (*majority, *minority, *constituents)
    return Government(
        position=Position(number or len(seats), 0),
        majority=tuple(majority),
        minority=tuple(minority),
        constituents=tuple(constituents),
        acclimated=seats if acclimated is None else tuple(acclimated),
        arrived={id: Position(place + 1, 0) for place, id in enumerate(seats)},
        citizens={id: citizen(id) for id in seats},
    )


class Island:
    """Legislators, a shared clock, and a network in which tests can make citizens fail."""

    def __init__(
        self,
        majority: Iterable[str],
        minority: Iterable[str] = (),
        constituents: Iterable[str] = (),
        *,
        loads: bool = True,
        **limits: int,
    ) -> None:
        self.now = 1_000
        self.limits = {"ping": PING, "timeout": TIMEOUT, **limits}
        self.legislators: dict[str, Legislator] = {}
        self.dead: set[str] = set()
        self.hung: set[str] = set()  # a pulse with an envelope for one of these gets no results
        self.before: Callable[[Pulse], None] = lambda pulse: None  # called before a delivery
        self.loads = loads  # whether applications install snapshots as soon as they can
        self.outcomes: dict[tuple[str, int], Position | None] = {}
        self.acknowledged: dict[Position, Any] = {}
        self._bodies: dict[tuple[str, int], Any] = {}
        self._history: dict[Position, Entry] = {}
        self._successor: dict[Position, Position] = {}
        self._recorded: dict[str, Position | None] = {}  # id -> last position copied to `_history`
        founding = government(majority, minority, constituents)
        for id in founding.citizens:
            self.join(id)
        self.install(founding)
        self.run(2 * PING)

    def __getitem__(self, id: str) -> Legislator:
        return self.legislators[id]

    # -- setting up ----------------------------------------------------------------------

    def join(self, id: str, cookie: str | None = None) -> Legislator:
        """Return a Legislator that waits to be added to the island."""
        seed = 1 + len(self.legislators)
        legislator = Legislator(id, seed=seed, **self.limits)  # type: ignore[arg-type]
        legislator.join(self.now, REPUBLIC, cookie or cookie_of(id))
        self.legislators[id] = legislator
        self._recorded.pop(id, None)
        self.dead.discard(id)
        return legislator

    def install(self, founding: Government) -> None:
        """Start all citizens from this government, as if each had caught up from there."""
        entry = Entry(founding.position, Position(founding.number - 1, 0), 0, founding)
        ids = list(founding.citizens)
        for index, id in enumerate(ids):
            sender = ids[index - 1] if len(ids) > 1 else "nobody"
            self[id].receive(
                self.now,
                Synchronize(
                    REPUBLIC, sender, cookie_of(sender), id, cookie_of(id), founding.ballot,
                    founding.position, Position(0, 0), (entry,), founding, None, True,
                ),
            )  # fmt: skip
            self[id].acclimate(self.now)

    # -- verbs ---------------------------------------------------------------------------

    def enqueue(self, id: str, body: Any) -> tuple[str, int]:
        """Propose an entry. Return the key under which `outcomes` will hold its outcome."""
        return self._key(id, self[id].enqueue(self.now, REPUBLIC, body), body)

    def confirm(self, id: str) -> tuple[str, int]:
        return self._key(id, self[id].confirm(self.now), None)

    def embark(self, at: str, id: str, cookie: str | None = None) -> tuple[str, int]:
        return self._key(at, self[at].embark(self.now, REPUBLIC, citizen(id, cookie)), None)

    def emigrate(self, at: str, id: str) -> tuple[str, int]:
        return self._key(at, self[at].emigrate(self.now, id), None)

    def _key(self, id: str, receipt: Receipt, body: Any) -> tuple[str, int]:
        assert receipt.accepted, receipt.why
        assert receipt.ticket is not None
        key = (id, receipt.ticket)
        if body is not None:
            self._bodies[key] = body
        self.collect(id)
        return key

    def collect(self, id: str) -> None:
        """Store the outcomes that this citizen reports."""
        for outcome in self[id].outcomes():
            key = (id, outcome.ticket)
            assert key not in self.outcomes, "an outcome is reported once"
            self.outcomes[key] = outcome.position
            if key in self._bodies and outcome.position is not None:
                self.acknowledged[outcome.position] = self._bodies[key]
        self._record(id)

    # -- single messages -----------------------------------------------------------------

    def pass_time(self, ms: int) -> None:
        """Advance the clock without running any citizen."""
        self.now += ms

    def tick(self, *ids: str) -> None:
        for id in ids:
            self[id].tick(self.now)
            self.collect(id)

    def take(self, id: str) -> Pulse:
        """Return the next pulse of this citizen. Fails if there is none."""
        self.tick(id)
        pulse = self[id].outbox()
        self.collect(id)
        assert pulse is not None, f"{id} has nothing to send"
        return pulse

    def deliver(self, pulse: Pulse, *to: str) -> dict[str, Reply | None]:
        """Deliver the pulse's envelopes to these recipients, or all envelopes if none is named. The
        reply of a dead recipient is None."""
        replies: dict[str, Reply | None] = {}
        for envelope in pulse.envelopes:
            if to and envelope.to not in to:
                continue
            replies[envelope.to] = self._deliver(envelope.to, envelope.request)
        return replies

    def _deliver(self, to: str, request: Any) -> Reply | None:
        if to not in self.legislators or to in self.dead:
            return None
        reply = self[to].receive(self.now, request)
        self.collect(to)
        return reply

    def answer(self, pulse: Pulse, replies: Mapping[str, Reply | None]) -> None:
        """Hand the replies to the sender of the pulse."""
        self[pulse.sender].sent(self.now, pulse, replies)
        self.collect(pulse.sender)

    def head(self, sender: str, to: str, ballot: Ballot | None = None) -> dict[str, Any]:
        """Return the fields that every request has, as `sender` would now set them for `to`."""
        state = self[sender].inspect()
        assert state.government is not None
        return {
            "republic": REPUBLIC,
            "sender": sender,
            "sender_cookie": state.cookie,
            "to": to,
            "cookie": state.government.citizens[to].cookie,
            "ballot": ballot or state.government.ballot,
            "top": state.top,
            "minimum": state.minimum,
            "entries": (),
            "start": None,
            "written": None,
            "stateful": state.stateful,
        }

    # -- faults --------------------------------------------------------------------------

    def crash(self, *ids: str) -> None:
        self.dead.update(ids)

    # -- letting it run ------------------------------------------------------------------

    def alive(self) -> list[str]:
        return [id for id in self.legislators if id not in self.dead | self.hung]

    def run(self, ms: int) -> None:
        """Let all living citizens tick and exchange pulses for `ms` of virtual time. Messages take
        no time."""
        end = self.now + ms
        while True:
            self.exhaust()
            due = []
            for id in self.alive():
                wakeup = self[id].wakeup
                if wakeup is not None and wakeup > self.now:
                    due.append(wakeup)
            self.now = min([end, *due, self.now + PING])
            if self.now >= end:
                return
            self.tick(*self.alive())

    def run_until(self, condition: Callable[[], bool], ms: int = 60 * TIMEOUT) -> None:
        """Run until the condition holds. Fails if that takes more than `ms`."""
        end = self.now + ms
        while not condition():
            assert self.now < end, f"not within {ms} ms: {self.describe()}"
            self.run(PING // 2)
            self.tick(*self.alive())

    def exhaust(self) -> None:
        """Deliver pulses until no citizen has one, without advancing the clock."""
        for _ in range(300):
            carried = False
            for id in self.alive():
                self.load(id)
                pulse = self[id].outbox()
                self.collect(id)
                if pulse is not None:
                    carried = True
                    self.before(pulse)
                    replies = {
                        envelope.to: self._deliver(envelope.to, envelope.request)
                        for envelope in pulse.envelopes
                        if envelope.to not in self.hung
                    }
                    if len(replies) == len(pulse.envelopes):
                        self.answer(pulse, replies)
            if not carried:
                return
        raise AssertionError(f"pulses without end: {self.describe()}")

    def load(self, id: str) -> None:
        """Let this citizen's application install a snapshot if a donor is available."""
        donor = self[id].donor
        if self.loads and donor is not None and donor not in self.dead:
            if self[donor].inspect().stateful:
                self[id].acclimate(self.now)

    # -- checks --------------------------------------------------------------------------

    def leaders(self) -> list[str]:
        return [id for id in self.alive() if self[id].inspect().role == "writer"]

    def check(self) -> None:
        """Check that all logs agree on the entry at each position and on its successor, and that
        every acknowledged entry is there."""
        for id in self.legislators:
            self._record(id)
        for position, body in self.acknowledged.items():
            assert self._history[position].body == body, f"{position} was acknowledged otherwise"

    def _record(self, id: str) -> None:
        """Copy this citizen's newly committed entries to `_history` before they are trimmed."""
        top = self[id].top
        before = self._recorded.get(id)
        if top == before:
            return
        self._recorded[id] = top
        for entry in self[id].log:
            if before is None or entry.position > before:
                known = self._history.setdefault(entry.position, entry)
                assert known == entry, f"{id} has another {entry.position}"
                follower = self._successor.setdefault(entry.previous, entry.position)
                assert follower == entry.position, f"{id}: {entry.previous} is followed twice"

    def write_through(self, body: Any = "proof", ms: int = 60 * TIMEOUT) -> Position:
        """Check that a leader can commit this entry within `ms`. Return its position."""
        end = self.now + ms
        key: tuple[str, int] | None = None
        while key is None or self.outcomes.get(key) is None:
            assert self.now < end, f"no progress within {ms} ms: {self.describe()}"
            if key is None or key in self.outcomes:
                leaders = self.leaders()
                key = self.enqueue(leaders[-1], body) if leaders else None
            self.run(PING)
            self.tick(*self.alive())
        self.check()
        position = self.outcomes[key]
        assert position is not None
        return position

    def describe(self) -> str:
        lines = []
        for id in self.alive():
            state = self[id].inspect()
            register = state.register and [str(entry.position) for entry in state.register.entries]
            current = state.government
            seats = current and (current.majority, current.minority, current.constituents)
            lines.append(
                f"{id}: {state.role} top {state.top} minimum {state.minimum} "
                f"promised {state.promised} register {register} seats {seats} "
                f"stateful {state.stateful}"
            )
        return "\n".join(["", *lines])


def plant(patch: pytest.MonkeyPatch, owner: Any, name: str, rule: str, bug: str) -> None:
    """Replace `rule` by `bug` in the source of a function, to show that a test detects the bug."""
    target = inspect.getattr_static(owner, name)
    function = target.fget if isinstance(target, property) else target
    source = textwrap.dedent(inspect.getsource(function))
    assert source.count(rule) == 1, f"{name} has no such line any more, or more than one: {rule}"
    if isinstance(owner, type):  # the new function is compiled outside of its class
        source = source.replace("super()", f"super({owner.__name__}, self)")
    namespace: dict[str, Any] = {}
    exec(source.replace(rule, bug), function.__globals__, namespace)
    patch.setattr(owner, name, namespace[name])
