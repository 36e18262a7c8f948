"""`PendingCalls` between an island and hosts that answer only when a test says so."""

from itertools import count
from typing import Any, NamedTuple

from paxos_ray.client.response import Response
from paxos_ray.durable.calling.pending_calls import Call, PendingCalls
from paxos_ray.durable.data.protocol import (
    PROBE,
    PROBE_KNOWN,
    CallReply,
    Done,
    HostResponse,
    Request,
    SlotCalls,
)
from paxos_ray.machines.actors.schema.keys import SLOTS, slot_of
from paxos_ray.machines.standard.backlog import BacklogCounts

KEY = "sa"
SLOT = slot_of(KEY)
NEIGHBOUR = next(f"s{n}" for n in count() if slot_of(f"s{n}") == SLOT)
FAR = "sb"
"""Keys in the same slot, and in another one."""

WEIGHT = 10


class Asked(NamedTuple):
    """An operation that the island has not answered yet."""

    method: str
    arguments: tuple[Any, ...]
    size: int
    done: Done


class Sent(NamedTuple):
    """A request to a host."""

    host: str
    request: Request
    done: Done

    @property
    def part(self) -> SlotCalls:
        (part,) = [each for each in self.request.parts if each.slot == SLOT]
        return part

    @property
    def numbers(self) -> list[int]:
        return [call.number for part in self.request.parts for call in part.calls]

    @property
    def is_probe(self) -> bool:
        return any(part.slot == PROBE for part in self.request.parts)


class Rig:
    """`weight` and `count` are those of the unfinished calls, as flow control would have them."""

    def __init__(self) -> None:
        self.now = 100.0
        self.asked: list[Asked] = []
        self.weight = 0
        self.count = 0
        self.is_crowded = False
        self.parked: list[Call] = []
        self.due: float | None = None
        self._sent: list[Sent] = []
        self._serials: dict[str, int] = {}
        ids = (f"caller {n}" for n in count(1))
        self.calls = PendingCalls(
            "group",
            self,
            lambda *sent: self._sent.append(Sent(*sent)),
            ids.__next__,
            Response.set_result,
            self._leave,
            lambda: self.is_crowded,
            self.parked.extend,
        )

    def write(self, operation: Any, size: int, done: Done) -> None:
        group, method, arguments = operation
        assert group == "group"
        self.asked.append(Asked(method.removeprefix("actors."), arguments, size, done))

    def read(self, query: Any, done: Done) -> None:
        self.write(query, 0, done)

    @property
    def questions(self) -> list[str]:
        return [each.method for each in self.asked]

    def answer(self, method: str, result: Any = None, error: Exception | None = None) -> Asked:
        """Answer the oldest operation with this method."""
        asked = self.asked.pop(self.questions.index(method))
        asked.done(result, error)
        return asked

    def route(self, host: str = "h", far: str | None = None) -> None:
        """Answer the read of the routes. The host `far` has the slot of `FAR`."""
        routes = [host] * SLOTS
        routes[slot_of(FAR)] = host if far is None else far
        self.answer("routes", routes)

    def tell_backlog(self, waiting: int = 0, dead: int = 0, size: int = 0) -> None:
        counts = BacklogCounts(waiting=waiting, dead=dead, bytes=size, max_waiting=100)
        self.answer("backlog", counts)

    def call(self, key: str = KEY, method: str = "add", **fields: Any) -> Call:
        call = Call(key, method, b"arguments", Response(WEIGHT), **fields)
        self._leave(-WEIGHT, -1)
        self.calls.add(call)
        return call

    def message(self, key: str = KEY) -> Call:
        return self.call(key, operation=("group", "actors.post", (key,)))

    def flush(self, after_s: float = 0.0) -> list[Sent]:
        """Let time pass. Returns the new requests."""
        self.now += after_s
        self.due = self.calls.flush(self.now)
        sent = self._sent
        self._sent = []
        return sent

    def connect(self, far: str | None = None) -> list[Sent]:
        """Let the first calls reach their hosts."""
        self.flush()
        self.answer("register")
        self.route(far=far)
        return self.flush()

    def respond(
        self,
        sent: Sent,
        *numbers: int,
        reply: bytes = b"reply",
        slot: int = SLOT,
        moved: tuple[int, ...] = (),
        lost: int = 0,
        has_ended: bool = False,
    ) -> None:
        """Respond with the replies of these calls, after some responses that were `lost`."""
        serial = self._serials.get(sent.host, 0) + 1 + lost
        self._serials[sent.host] = serial
        replies = [CallReply(slot, number, reply) for number in numbers]
        sent.done(HostResponse(serial, replies, list(moved), has_ended), None)

    def answer_probe(self, sent: Sent, is_known: bool = True) -> None:
        assert sent.is_probe
        self.respond(sent, moved=(PROBE_KNOWN if is_known else PROBE,))

    @property
    def is_at_rest(self) -> bool:
        is_empty = not (self.calls.has_work or self.calls.busy or [*self.calls.unanswered()])
        return is_empty and (self.weight, self.count) == (0, 0)

    def _leave(self, weight: int, calls: int) -> None:
        self.weight -= weight
        self.count -= calls
