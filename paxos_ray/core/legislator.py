"""The Legislator: a pure, deterministic, replayable Multi-Paxos participant.

Every input is a method call whose first argument is the current time, `now`, in integer
milliseconds. The Legislator never reads a clock, and it derives its random numbers from a seed. The
same sequence of calls therefore produces the same outbox and the same log, bit for bit.
"""

from collections.abc import Callable, Mapping
from typing import Any

from paxos_ray.core import changes, request_handlers
from paxos_ray.core.change_requests import Admission
from paxos_ray.core.election import Proposer
from paxos_ray.core.errors import AlreadyFounded, InvalidArgument, InvalidCitizen, NotFounded
from paxos_ray.core.follower import Follower
from paxos_ray.core.government import Citizen, Cookie, Government, Republic
from paxos_ray.core.inspection import LegislatorView
from paxos_ray.core.leader import Leader
from paxos_ray.core.log import NOTHING, Entry, governments_in
from paxos_ray.core.message_checks import is_position, is_reply, malformed_field
from paxos_ray.core.messages import Kept, Outcome, Pulse, Receipt, Reply, Request
from paxos_ray.core.next_change import JoinRequest
from paxos_ray.core.position import Position
from paxos_ray.core.retirement import Retired
from paxos_ray.core.state import Flight, ProtocolLimits, State

DEFAULT_PING_MS = 250
DEFAULT_TIMEOUT_MS = 1_000

# These models build their validators on first use, so that clients never pay for them. Build them
# now, because a Legislator's first use would be in the middle of an election.
Citizen.model_rebuild()
Government.model_rebuild()


class Legislator(LegislatorView):
    """One citizen's Multi-Paxos state machine, with no network, disk, clock or threads.

    Start it with `bootstrap`, `join` or `resume`. Then deliver the pulses from `outbox`, pass
    incoming requests to `receive` and replies to `sent`, and call `tick` for the timers. `now` is
    always the current time in whole milliseconds. The class is not thread-safe.

    Args:
        id: This citizen's ID.
        parliament_size: The maximum number of voters.
        parliament_floor: The minimum number of voters to shrink to. The number of voters is kept
            odd, so an even value is rounded up.
        ping: The heartbeat interval, in ms. Must be less than `timeout`.
        timeout: How long to wait for a reply or a silent leader, in ms.
        seed: The seed for random delays.
        acclimation: How long a citizen may take to install the application's snapshot, in ms.
            Defaults to 60 times `timeout`.
        batch_entries: The maximum number of entries in a batch.
        batch_bytes: The size limit for a batch.
        catch_up_entries: The maximum number of catch-up entries in a message.
        catch_up_bytes: The size limit for the catch-up entries in a message.
        queue_bytes: The leader rejects proposals while its queue weighs at least this much.
        log_bytes: The leader rejects proposals while its untrimmed log weighs at least this much.
        max_stretch: The maximum factor by which timeouts grow while messages are large or slow. By
            default, timeouts are fixed.
        absence_bytes: The log is retained for an unreachable voter until it weighs this much. By
            default, it is not retained, so a returning voter may need a snapshot.
        newcomer_timeout: How long a new citizen that does not have the state yet may be silent
            before it is removed, in ms. By default, and at least, `timeout`.

    Raises:
        InvalidArgument: An argument has the wrong type or value.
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
            raise InvalidArgument("parliament_floor must not exceed parliament_size")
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
        """Found an island whose first government, 1/0, contains only this citizen.

        `republic` is the cluster ID and also serves as this citizen's cookie.

        Raises:
            AlreadyFounded: This Legislator already belongs to an island.
            InvalidArgument: `now` or `republic` has the wrong type.
            InvalidCitizen: `properties` is invalid.
        """
        # Avoid `self.refound`, which a subclass may record as a separate call.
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
        """Found a new island from what remains of an earlier one.

        The first government contains only this citizen. This is disaster recovery, which can lose
        acknowledged entries. Raises the same exceptions as `bootstrap`.

        Args:
            now: The current time, in ms.
            republic: The new cluster ID.
            properties: This citizen's application-defined properties.
            after: The position in the earlier log to continue from. The application must have the
                state as of this position.
            stamp: The log time at `after`, in ms.
            number: The number of the first government.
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
        """Permanently stop participating in the protocol.

        The log and the accepted entries remain readable. Open tickets are resolved with `retry`.

        Raises:
            NotFounded: This Legislator does not belong to an island.
        """
        state = self._require_founded(now, "retire")
        state.become(Retired(state))

    def join(self, now: int, republic: Republic, cookie: Cookie) -> None:
        """Wait to be added to an island with the given incarnation ID.

        Raises:
            AlreadyFounded: This Legislator already belongs to an island.
            InvalidArgument: An argument has the wrong type.
        """
        if type(cookie) not in (str, int):
            raise InvalidArgument(f"cookie must be a string or a whole number, not {cookie!r}")
        self._check_unfounded(republic)
        state = self._set_time(now)
        state.republic, state.cookie = republic, cookie
        state.stateless_since = state.now

    def resume(self, now: int, kept: Kept) -> None:
        """Restore this citizen from its persisted state after a process restart.

        `kept` must contain everything that the citizen has accepted, promised and committed. From
        then on, call `stored` after each save, or the island cannot trim its log.

        Raises:
            AlreadyFounded: This Legislator already belongs to an island.
            InvalidArgument: An argument is malformed, or the last saved government does not list
                this ID and cookie. A citizen that was removed while it was down resumes normally.
        """
        if type(kept) is not Kept or not kept.entries:
            raise InvalidArgument(f"resume needs a Kept with entries, not {kept!r}")
        if field := malformed_field(kept):
            raise InvalidArgument(f"resume cannot use this Kept: its {field} is malformed")
        last = (kept.start, *governments_in(kept.entries))[-1]
        if not last.lists(self._state.id, kept.cookie):
            raise InvalidArgument(f"government {last.position} does not list {self._state.id}")
        self._check_unfounded(kept.republic)
        self._set_time(now).resume(kept)

    def stored(self, now: int, top: Position) -> None:
        """Report that the log is persisted up to `top`, so the citizen can `resume` there.

        After the first call, the island does not trim entries that are missing from this citizen's
        disk.
        """
        if not is_position(top):
            raise InvalidArgument(f"top must be a Position, not {top!r}")
        self._set_time(now).stored = top

    def embark(
        self, now: int, republic: Republic, citizen: Citizen, acclimated: bool = False
    ) -> Receipt:
        """Add a citizen. Only the leader accepts this call.

        The call is safe to retry, even on a later leader. The ticket's outcome is then the position
        at which the citizen was added. Pass `acclimated` if the citizen's application is stateless
        and therefore does not need a snapshot.

        Raises:
            InvalidCitizen: `citizen` is not a `Citizen`.
        """
        if not isinstance(citizen, Citizen):
            raise InvalidCitizen(f"citizen must be a Citizen, not {type(citizen).__name__}")
        return self._ask_leader(
            now, republic, lambda leader: leader.embark(JoinRequest(citizen, bool(acclimated)))
        )

    def acclimate(self, now: int) -> None:
        """Report that this citizen now has the application state.

        Apply the log up to its end first, because this call may trim it.

        Raises:
            NotFounded: This Legislator does not belong to an island.
        """
        state = self._require_founded(now, "acclimate")
        state.stateful = True
        state.trim(state.minimum)
        self._advance()

    def release_log(self, now: int) -> None:
        """Trim the log to the trim point, even if this citizen is missing the state.

        Use this only before the citizen has requested its snapshot, which will then be newer than
        the trim point.
        """
        state = self._set_time(now)
        state.trim(state.minimum, needs_log=False)

    def emigrate(self, now: int, id: str) -> Receipt:
        """Remove a citizen as soon as another can take its seat.

        Only the leader accepts this call. At `parliament_floor`, a voter stays until another
        citizen joins. The receipt's `why` says so if no change at all is possible now. If the
        outcome is None, as when the leader removes itself, repeat the call on the new leader.
        """
        if type(id) is not str:
            raise InvalidArgument(f"id must be a string, not {id!r}")
        return self._ask_leader(now, self._state.republic, lambda leader: leader.emigrate(id))

    def hand_over(self, now: int, id: str) -> None:
        """Hint that citizen `id` should lead, for example because it is closer to clients.

        Leadership is transferred without an election if every citizen is responding and has the
        application state, and no other change is due. Otherwise, the hint is ignored. Citizens
        other than the leader always ignore it.
        """
        if type(id) is not str:
            raise InvalidArgument(f"id must be a string, not {id!r}")
        role = self._set_time(now).role
        if isinstance(role, Leader):
            role.hand_over(id)
            self._advance()

    def enqueue(self, now: int, republic: Republic, body: Any) -> Receipt:
        """Propose an entry. Only the leader accepts this call.

        While its queue or log is full, the leader rejects the proposal and names itself as the
        receipt's `leader`. Back off and retry.

        Raises:
            InvalidArgument: `body` is a government.
        """
        if isinstance(body, Government):
            raise InvalidArgument(
                "a government cannot be proposed: change it with embark and emigrate"
            )
        immutable = bytes(body) if type(body) is bytearray else body  # entries must not change
        return self._ask_leader(now, republic, lambda leader: leader.enqueue(immutable))

    def confirm(self, now: int) -> Receipt:
        """Confirm leadership for a linearizable read. Only the leader accepts this call.

        The majority must acknowledge a pulse that is first sent after this call. The application
        can serve the read once it has applied the log up to the outcome's position.
        """
        return self._ask_leader(now, self._state.republic, Leader.confirm)

    def outcomes(self) -> tuple[Outcome, ...]:
        """Return the ticket outcomes since the last call. Each ticket has one outcome."""
        state = self._state
        if not state.outcomes:
            return ()
        outcomes = tuple(state.outcomes)
        state.outcomes.clear()
        return outcomes

    def outbox(self) -> Pulse | None:
        """Return the next pulse to send as of the last `now`, or None.

        The pulse is either new or a retransmission of one that has gone unanswered for a while.
        This call can promise, accept and commit, so save its changes before you send the pulse.
        """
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
        """Process the replies to one of this citizen's pulses.

        A missing or malformed reply counts as lost. Only the first set of replies to a pulse is
        used, and only if the pulse is still outstanding.

        Raises:
            InvalidArgument: `pulse` is not a `Pulse`, or `replies` is not a mapping.
        """
        if type(pulse) is not Pulse or not isinstance(replies, (dict, Mapping)):
            raise InvalidArgument("sent needs a Pulse, and a mapping of ids to replies")
        state = self._set_time(now)
        flight = state.flights.pop(pulse.id, None)
        if flight is not None:
            self._deliver_replies(flight, replies)
        self._advance()

    def receive(self, now: int, request: Request) -> Reply:
        """Process another citizen's request and return the reply.

        A malformed request gets a `Denied` reply and has no effect.
        """
        self._set_time(now)
        reply = request_handlers.receive(self._state, request)
        self._advance()
        return reply

    def unreachable(self, now: int, id: str) -> None:
        """Hint that citizen `id` is suspected dead. A wrong hint costs at most an election."""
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
        """Advance the time and run the timers.

        A pulse that has not been answered within `timeout` counts as lost.
        """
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
        """When to call `tick` and `outbox` next, in ms.

        None means that only a message can create new work.

        Reading this property has a side effect: a leader updates its list of citizens that are
        missing the state. Recordings therefore include it as an input.
        """
        state = self._state
        soonest = state.role.wakeup()
        for flight in state.flights.values():
            due = min(flight.last_at + state.resend_ms, flight.first_at + state.timeout_ms)
            if soonest is None or due < soonest:
                soonest = due
        return soonest

    @property
    def timeout_ms(self) -> int:
        """The current timeout for a pulse's replies: `timeout` or a multiple of it."""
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
        """Pass a request to the leader role, or reject it if this citizen is not the leader.

        Recordings contain the rejection reasons, so their wording must not change.
        """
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
        """Commit without waiting for `outbox` if this citizen is the entire majority."""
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


# -- role changes --------------------------------------------------------------------------


class RoleSwitch:
    """Switches a citizen's role. Replies to the old role's pulses are ignored."""

    def __init__(self, state: State) -> None:
        self._state = state

    def installed(self) -> None:
        """Follow or lead a newly committed government.

        This citizen leads if it is the government's leader and has not promised another ballot
        since.
        """
        state, role = self._state, self._state.role
        government = state.census.government
        state.drop_flights()
        if government.leader != state.id or not state.active:
            handed_over = isinstance(role, Leader) and not state.exiled
            state.become(Follower(state, successor=government.leader if handed_over else None))
        elif state.promised != government.ballot:
            self.collapse()
        elif isinstance(role, Leader):
            role.lead()
        else:
            state.become(Leader(state))

    def collapse(self, delay: int | None = None) -> None:
        """Start an election after `delay` ms. By default, the delay is random."""
        if delay is None:
            timeout = self._state.timeout_ms
            delay = self._state.random.randint(timeout // 2, timeout)
        self._state.become(Proposer(self._state, delay))
