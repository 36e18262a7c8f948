"""The Legislator: a pure, deterministic, replayable participant of Multi-Paxos.

All inputs are method calls with the time first: `now`, a whole number of milliseconds. It reads no
clock, and its random numbers come from the seed. So the same calls in the same order give the same
outbox and the same log, bit for bit.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from paxos_ray.core import changes, request_handlers
from paxos_ray.core.change_requests import Admission
from paxos_ray.core.errors import AlreadyFounded, InvalidArgument, InvalidCitizen, NotFounded
from paxos_ray.core.follower import Follower
from paxos_ray.core.government import Citizen, Cookie, Government, Republic
from paxos_ray.core.inspection import LegislatorView
from paxos_ray.core.leader import Leader
from paxos_ray.core.log import NOTHING, Entry, governments_in
from paxos_ray.core.message_checks import is_position, is_reply
from paxos_ray.core.messages import Kept, Outcome, Pulse, Receipt, Reply, Request
from paxos_ray.core.next_change import JoinRequest
from paxos_ray.core.position import Position
from paxos_ray.core.retirement import Retired
from paxos_ray.core.role_changes import RoleSwitch
from paxos_ray.core.state import Flight, ProtocolLimits, State

DEFAULT_PING_MS = 250
DEFAULT_TIMEOUT_MS = 1_000

# The validators of these models are built at their first use, which clients never pay for. For a
# Legislator that would be in the middle of an election.
Citizen.model_rebuild()
Government.model_rebuild()


class Legislator(LegislatorView):
    """One citizen's part in the protocol.

    `ping`, `timeout` and `acclimation` are in ms; `acclimation` is how long a citizen may take to
    install the application's snapshot. Batches and catch-up are limited in entries and in bytes. A
    leader refuses proposals while its queue weighs `queue_bytes` or more, or the log that is not
    trimmed yet `log_bytes` or more. The number of voters is odd: an even `parliament_floor` counts
    as the next odd number. Time limits grow up to `max_stretch` times while messages are large or
    slow, see `patience`. The log is kept for an unreachable voter while it weighs less than
    `absence_bytes`. A new citizen that is silent before it has that state is removed only after
    `newcomer_timeout`, if that is longer than `timeout`. Raises `InvalidArgument`.
    """

    def __init__(
        self,
        id: str,
        *,
        parliament_size: int = 5,
        parliament_floor: int = 3,
        ping: int = DEFAULT_PING_MS,
        timeout: int = DEFAULT_TIMEOUT_MS,
        seed: int = 0,
        acclimation: int | None = None,
        batch_entries: int = 4_096,
        batch_bytes: int = 4 << 20,
        catch_up_entries: int = 4_096,
        catch_up_bytes: int = 4 << 20,
        queue_bytes: int = 16 << 20,
        log_bytes: int = 64 << 20,
        max_stretch: int = 1,
        absence_bytes: int = 1,
        newcomer_timeout: int = 1,
    ) -> None:
        if type(id) is not str or not id:
            raise InvalidArgument(f"id must be a non-empty string, not {id!r}")
        limits = ProtocolLimits(
            parliament_size, parliament_floor, ping, timeout,
            60 * timeout if acclimation is None else acclimation,
            batch_entries, batch_bytes, catch_up_entries, catch_up_bytes, queue_bytes, log_bytes,
            max_stretch, absence_bytes, newcomer_timeout,
        )  # fmt: skip
        for name in ProtocolLimits.__slots__:
            value = getattr(limits, name)
            if type(value) is not int or value < 1:
                raise InvalidArgument(f"{name} must be a whole number of at least 1, not {value!r}")
        if parliament_floor > parliament_size:
            raise InvalidArgument("parliament_floor must not be above parliament_size")
        if ping >= timeout:
            raise InvalidArgument(
                "ping must be below timeout: a leader would otherwise time out between two pings"
            )
        if type(seed) is not int:
            raise InvalidArgument(f"seed must be a whole number, not {seed!r}")
        try:
            super().__init__(State(id, limits, seed))
        except ValueError as error:
            raise InvalidArgument(
                f"the random numbers cannot be seeded with id {id!r}: {error}"
            ) from None
        self._state.succession = RoleSwitch(self._state)
        self._state.role = Follower(self._state)

    def bootstrap(self, now: int, republic: Republic, properties: Mapping[str, Any]) -> None:
        """Found an island: government 1/0, with this citizen alone. Its cookie is `republic`, the
        cluster id.

        Raises `AlreadyFounded`, `InvalidArgument`, `InvalidCitizen`.
        """
        # Not `self.refound`, as a subclass may record that as a call of its own.
        Legislator.refound(self, now, republic, properties, NOTHING, 0, 1)

    def refound(
        self,
        now: int,
        republic: Republic,
        properties: Mapping[str, Any],
        after: Position,
        stamp: int,
        number: int,
    ) -> None:
        """Found an island anew, from the remains of an earlier one: government `number`/0, with
        this citizen alone, and `republic` as the new cluster id.

        The log continues after the position `after` of the earlier log, whose log time was `stamp`
        (ms); the application must have the state as of `after`. See `retirement`. Raises as
        `bootstrap`.
        """
        self._check_unfounded(republic)
        if not isinstance(properties, Mapping):
            raise InvalidCitizen(f"properties must be a mapping, not {properties!r}")
        if not is_position(after) or type(stamp) is not int or type(number) is not int:
            raise InvalidArgument(
                "after must be a Position, stamp and number must be whole numbers"
            )
        if stamp < 0 or number <= after.government:
            raise InvalidArgument(f"government {number} at {stamp} ms cannot follow {after}")
        citizen = Citizen(id=self._state.id, properties=dict(properties), cookie=republic)
        government = changes.found(citizen, Position(number, 0))
        entry = Entry(government.position, after, stamp, government)
        state = self._set_time(now)
        state.republic, state.cookie, state.stateful = republic, republic, True
        if after != NOTHING:
            state.log.restart(government, entry)
        state.commit((entry,))
        self._advance()

    def retire(self, now: int) -> None:
        """Stop taking part, for ever. The log and the accepted entries can still be read; open
        tickets are answered `retry`. Raises `NotFounded`."""
        state = self._require_founded(now, "retire")
        state.become(Retired(state))

    def join(self, now: int, republic: Republic, cookie: Cookie) -> None:
        """Wait to be added to an island under this cookie. Raises `AlreadyFounded`,
        `InvalidArgument`."""
        if type(cookie) not in (str, int):
            raise InvalidArgument(f"cookie must be a string or a whole number, not {cookie!r}")
        self._check_unfounded(republic)
        state = self._set_time(now)
        state.republic, state.cookie = republic, cookie
        state.stateless_since = state.now

    def resume(self, now: int, kept: Kept) -> None:
        """Restart as the same citizen after its process has ended, from the state on its disk.

        `kept` must contain everything that it has accepted, promised and committed: see
        `paxos_ray.storage`. Raises `AlreadyFounded`, and `InvalidArgument` if the last government
        does not list it: then it was removed from the island."""
        if type(kept) is not Kept or not kept.entries:
            raise InvalidArgument(f"resume needs a Kept with entries, not {kept!r}")
        last = (kept.start, *governments_in(kept.entries))[-1]
        if not last.lists(self._state.id, kept.cookie):
            raise InvalidArgument(f"government {last.position} does not list {self._state.id}")
        self._check_unfounded(kept.republic)
        self._set_time(now).resume(kept)

    def stored(self, now: int, top: Position) -> None:
        """Report that the log is on this citizen's disk up to `top`, so that it can `resume` there.
        From then on, the island does not trim entries that this disk lacks."""
        if not is_position(top):
            raise InvalidArgument(f"top must be a Position, not {top!r}")
        self._set_time(now).stored = top

    def embark(
        self, now: int, republic: Republic, citizen: Citizen, acclimated: bool = False
    ) -> Receipt:
        """At the leader: add a citizen. You may ask again, also a later leader: the outcome of the
        ticket is then the position at which the citizen was added.

        `acclimated` says that it needs no snapshot, as its application keeps no state. Raises
        `InvalidCitizen`.
        """
        if not isinstance(citizen, Citizen):
            raise InvalidCitizen(f"citizen must be a Citizen, not {type(citizen).__name__}")
        return self._ask_leader(
            now, republic, lambda leader: leader.embark(JoinRequest(citizen, bool(acclimated)))
        )

    def acclimate(self, now: int) -> None:
        """Report that the application of this citizen has its state. Raises `NotFounded`."""
        state = self._require_founded(now, "acclimate")
        state.stateful = True
        state.trim(state.minimum)
        self._advance()

    def release_log(self, now: int) -> None:
        """Trim the log up to the trim point, even if this citizen lacks the application's state.
        For a citizen that has not asked for its snapshot yet, which will be newer than that."""
        state = self._set_time(now)
        state.trim(state.minimum, needs_log=False)

    def emigrate(self, now: int, id: str) -> Receipt:
        """At the leader: remove a citizen, as soon as another can take its seat. If it has to wait,
        the receipt's `why` gives the reason."""
        if type(id) is not str:
            raise InvalidArgument(f"id must be a string, not {id!r}")
        return self._ask_leader(now, self._state.republic, lambda leader: leader.emigrate(id))

    def hand_over(self, now: int, id: str) -> None:
        """At the leader: hint that citizen `id` should lead, for example because it is nearer to
        the clients.

        It will, without an election, if every citizen answers and has the application's state, and
        no other change is to be made. Otherwise the hint has no effect, and at other citizens it
        never has."""
        if type(id) is not str:
            raise InvalidArgument(f"id must be a string, not {id!r}")
        role = self._set_time(now).role
        if isinstance(role, Leader):
            role.hand_over(id)
            self._advance()

    def enqueue(self, now: int, republic: Republic, body: Any) -> Receipt:
        """At the leader: propose an entry. While its queue or its log is full, the leader refuses,
        and `why` is one of `messages.THROTTLED`. Raises `InvalidArgument` if `body` is a
        government."""
        if isinstance(body, Government):
            raise InvalidArgument(
                "a government cannot be proposed: change it with embark and emigrate"
            )
        immutable = bytes(body) if type(body) is bytearray else body  # entries must not change
        return self._ask_leader(now, republic, lambda leader: leader.enqueue(immutable))

    def confirm(self, now: int) -> Receipt:
        """At the leader: ask the majority to confirm it as leader, with a pulse that is first sent
        after this call.

        An application may then answer a read once it has applied the log up to the outcome's
        position.
        """
        return self._ask_leader(now, self._state.republic, Leader.confirm)

    def outcomes(self) -> tuple[Outcome, ...]:
        """The outcomes of tickets since the last call. Each ticket has one outcome."""
        state = self._state
        if not state.outcomes:
            return ()
        outcomes = tuple(state.outcomes)
        state.outcomes.clear()
        return outcomes

    def outbox(self) -> Pulse | None:
        """The next pulse to send, as of the last `now`: one that has gone unanswered for a while,
        or a new one. None if there is none."""
        state = self._state
        state.top_before_call = state.log.top
        if state.flights:
            resend_before = state.now - state.resend_ms
            for flight in state.flights.values():
                if flight.last_at <= resend_before:
                    flight.last_at = state.now
                    return flight.pulse
        return state.role.outbox()

    def sent(self, now: int, pulse: Pulse, replies: Mapping[str, Reply | None]) -> None:
        """Take the replies to a pulse of this citizen. A missing or malformed reply counts as lost.

        Only the first results of a pulse count, and only while it is waited for. Raises
        `InvalidArgument` if `pulse` is not a `Pulse` or `replies` not a mapping.
        """
        if type(pulse) is not Pulse or not isinstance(replies, (dict, Mapping)):
            raise InvalidArgument("sent needs a Pulse, and a mapping of ids to replies")
        state = self._set_time(now)
        flight = state.flights.pop(pulse.id, None)
        if flight is not None:
            self._deliver_replies(flight, replies)
        self._advance()

    def receive(self, now: int, request: Request) -> Reply:
        """Process the request of another citizen. A malformed one is answered `Denied`, and changes
        nothing."""
        self._set_time(now)
        reply = request_handlers.receive(self._state, request)
        self._advance()
        return reply

    def unreachable(self, now: int, id: str) -> None:
        """Hint that the runtime believes citizen `id` dead. A wrong hint costs an election at
        most."""
        if type(id) is not str:
            raise InvalidArgument(f"id must be a string, not {id!r}")
        state = self._set_time(now)
        if state.government is None or id == state.id:
            return
        if id in state.government.citizens and id not in state.dead:
            state.dead.append(id)
        state.census.hint(id, state.now)
        state.role.unreachable(id)
        self._advance()

    def tick(self, now: int) -> None:
        """Advance the time and run the timers. Pulses that were not answered within `timeout` count
        as lost."""
        state = self._set_time(now)
        for flight in list(state.flights.values()):
            late = state.now - flight.first_at >= state.timeout_ms
            if late and state.flights.pop(flight.pulse.id, None) is not None:
                state.patience.failed(state.now)
                self._deliver_replies(flight, {})
        state.role.tick()
        self._advance()

    @property
    def wakeup(self) -> int | None:
        """When to call `tick` and `outbox` next, in ms; None if only a message can bring new work.

        Reading it is an input, which records contain: a leader then notes which citizens lack
        their state."""
        state = self._state
        soonest = state.role.wakeup()
        for flight in state.flights.values():
            due = min(flight.last_at + state.resend_ms, flight.first_at + state.timeout_ms)
            if soonest is None or due < soonest:
                soonest = due
        return soonest

    @property
    def timeout_ms(self) -> int:
        """How long the results of a pulse are waited for at present: `timeout`, or a multiple."""
        return self._state.timeout_ms

    def _set_time(self, now: int) -> State:
        if type(now) is not int:
            raise InvalidArgument(f"now must be a whole number of milliseconds, not {now!r}")
        state = self._state
        if now > state.now:
            state.now = now
        state.top_before_call = state.log.top
        return state

    def _require_founded(self, now: int, verb: str) -> State:
        if self._state.republic is None:
            raise NotFounded(f"call bootstrap or join before {verb}")
        return self._set_time(now)

    def _check_unfounded(self, republic: Republic) -> None:
        if type(republic) not in (str, int):
            raise InvalidArgument(f"republic must be a string or a whole number, not {republic!r}")
        if self._state.republic is not None:
            raise AlreadyFounded(
                f"{self._state.id} already belongs to republic {self._state.republic!r}"
            )

    def _ask_leader(
        self, now: int, republic: Republic | None, ask: Callable[[Leader], Admission]
    ) -> Receipt:
        """Pass a request to the role of the leader. It is refused if this citizen does not lead.
        Records contain the reasons, so their texts must not change."""
        state = self._set_time(now)
        if state.republic is None or republic != state.republic:
            why: str | None = f"{state.id} does not belong to republic {republic!r}"
        elif isinstance(state.role, Leader):
            ticket, why = ask(state.role)
            if ticket is not None:
                self._advance()
                return Receipt(True, ticket, state.id, why)
        elif state.exiled:
            why = f"{state.id} was removed from the island"
        else:
            why = "there is no leader at present" if self.collapsed else f"{state.id} does not lead"
        # A citizen that has lost its majority does not know the next leader.
        lost = self.leader == state.id and not isinstance(state.role, Leader)
        return Receipt(False, None, None if lost else self.leader, why)

    def _advance(self) -> None:
        """Commit at once if this citizen is the whole majority, without waiting for a call of
        `outbox`."""
        role = self._state.role
        if type(role) is Leader and role.alone:
            role.advance()

    def _deliver_replies(self, flight: Flight, replies: Mapping[str, Reply | None]) -> None:
        """Pass the replies to the role. Malformed ones count as lost (None)."""
        state = self._state
        last = state.log.last
        checked: dict[str, Reply | None] = {}
        for id, request in flight.pulse.envelopes:
            reply = replies.get(id)
            checked[id] = reply if reply is None or is_reply(reply, request, last) else None
        if all(checked.values()):  # the wait for a dead citizen says nothing about the others
            state.patience.succeeded(state.now - flight.first_at, state.now)
        state.role.sent(flight, checked)
