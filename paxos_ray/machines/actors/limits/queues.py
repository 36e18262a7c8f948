"""The named limits on the attempts at steps, with their permits and queues: a part of `ActorRuns`.

An attempt begins only if the commit that begins it gets a *permit*: rule "permit before attempt".
Otherwise its step joins the queue of the limit. When there is room, the first step gets an *offer*,
which reserves that room and wakes its run. The run then begins another attempt.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Container, Iterator
from sys import maxsize
from typing import Any, Final, NamedTuple

from paxos_ray.machines.actors.schema.item_rows import ITEM_BYTES
from paxos_ray.machines.actors.schema.keys import slot_of
from paxos_ray.machines.actors.schema.limit_rows import Bounds, LimitUse, PermitRow
from paxos_ray.machines.paging.paged_map import Pages
from paxos_ray.machines.standard.base import natural
from paxos_ray.machines.values.paged_snapshot import Fields, Frozen, load_rows

PROCESSES: Final = ""
"""In place of a host, as the owner of the permits of detached attempts."""

_CLEANING_MS: Final = 1_000  # while nobody waits for them, old starts are removed this often
_ROW_BYTES: Final = 3 * ITEM_BYTES

StepName = tuple[str, str, str]
"""The key of an actor, the id of its run, and the key of a step."""


class _Request(NamedTuple):
    """A step that waits. The lowest `ticket` is served first."""

    limit: str
    ticket: int
    is_offered: bool = False


class _Permit(NamedTuple):
    """Until it is known that its attempt `has_begun`, that may begin at any later time. So it takes
    room in each minute: rule "starts counted late"."""

    limit: str
    has_begun: bool = False


class ActorLimits:
    """Those of one group."""

    __slots__ = (
        *("_last_ticket", "_offered", "_owners", "_permits", "_queues", "_requests", "_running"),
        *("_starts", "_unbegun", "_with_offer", "bounds"),
    )

    def __init__(self) -> None:
        self.bounds: dict[str, Fields] = {}
        """The plain `Bounds` of each limit."""
        self._requests: Pages[StepName, Fields] = Pages()  # `_Request`
        self._permits: Pages[tuple[str, str], Fields] = Pages()  # `_Permit` by owner and name
        self._starts: Pages[tuple[str, int, int], Fields] = Pages()  # by limit, stamp and ticket
        self._last_ticket = 0
        # These follow from the rows.
        self._queues: Pages[tuple[str, int], StepName] = Pages()  # those without an offer
        self._with_offer: Pages[StepName, str] = Pages()  # the others, and their limits
        self._offered: Counter[str] = Counter()
        self._running: Counter[str] = Counter()
        self._unbegun: Counter[str] = Counter()
        self._owners: Counter[str] = Counter()

    @property
    def size_bytes(self) -> int:
        """About the memory of its rows."""
        return _ROW_BYTES * (len(self._requests) + len(self._permits) + len(self._starts))

    def owners(self) -> list[str]:
        """The hosts that have permits."""
        return sorted(owner for owner in self._owners if owner != PROCESSES)

    def use(self, limit: str) -> LimitUse:
        """The figures of a limit."""
        waiting = self._queues.count(*_range_of(limit)) + self._offered[limit]
        at_once, per_minute, _ = self.bounds[limit]
        last_minute = self._counted_starts(limit) if per_minute else 0
        return LimitUse(at_once, per_minute, self._running[limit], last_minute, waiting)

    def blocks(self, limit: str, key: str) -> bool:
        """Whether a step of this actor is queued for a limit whose permits are all taken."""
        at_once = self._bounds_of(limit).at_once
        if not at_once or self._running[limit] < at_once:
            return False
        rows = self._requests.items((key, "", ""), (key + "\0", "", ""))
        return any(_Request._make(fields).limit == limit for _, fields in rows)

    def remove(self, limit: str) -> None:
        """Remove a limit. Its steps get offers, and so find out that it is unknown."""
        self.bounds.pop(limit, None)
        self._starts.cut(*_range_of(limit))

    # -- for commits ----------------------------------------------------------------------------

    def take(self, owner: str, row: PermitRow, stamp: int) -> bool:
        """Give an attempt its permit, or else queue its step. Returns whether it has got it."""
        name = row.key, row.id, row.step
        limit = row.limit
        self._drop_old_starts(limit, stamp)
        goes_first = row.is_resumed and name not in self._requests  # it has waited before
        request = self._request(name, limit)
        if goes_first:
            request = request._replace(ticket=-request.ticket)
        if goes_first or request.is_offered:  # the room of an offer may have been lost since
            has_room = self._room(limit) > 0
        else:
            is_next = self._queues.count((limit, -maxsize), (limit, request.ticket)) == 0
            has_room = is_next and self._room(limit) > self._offered[limit]
        if has_room:
            self._put_request(name, None)
            self._put_permit(owner, row.permit, _Permit(limit))
        else:
            self._put_request(name, request._replace(is_offered=False))
        return has_room

    def wait(self, name: StepName, limit: str) -> None:
        """Queue a step. It keeps its place, but gets its offer again: it may have missed that."""
        request = self._request(name, limit)
        if request.is_offered or self._requests.get(name) != request:  # each replay repeats all
            self._put_request(name, request._replace(is_offered=False))

    def renew_offers(self, slots: Container[int]) -> None:
        """These slots have a new owner. The former may have taken an offer, and not answered it."""
        for name, limit in list(self._with_offer.items()):
            if slot_of(name[0]) in slots:
                self.wait(name, limit)

    def withdraw(self, name: StepName) -> None:
        """A step does not wait any more."""
        self._put_request(name, None)

    def withdraw_run(self, key: str, id: str) -> None:
        """No step of a run waits any more."""
        if self._requests:
            for name, _ in list(self._requests.items((key, id, ""), (key, id + "\0", ""))):
                self.withdraw(name)

    def note_begun(self, owner: str, name: str, stamp: int) -> None:
        """The attempt with this permit has begun by now."""
        fields = self._permits.get((owner, name))
        if fields is None or (permit := _Permit._make(fields)).has_begun:
            return
        self._put_permit(owner, name, permit._replace(has_begun=True))
        if self._bounds_of(permit.limit).per_minute:
            self._last_ticket += 1
            self._starts[permit.limit, stamp, self._last_ticket] = (0,)

    def give_back(self, owner: str, name: str) -> None:
        """The attempt with this permit has ended, or will never begin."""
        self._put_permit(owner, name, None)

    def free(self, host: str, stamp: int) -> None:
        """A host's process is gone. Its attempts may have begun just before."""
        for (_, name), _ in list(self._permits.items((host, ""), (host + "\0", ""))):
            self.note_begun(host, name, stamp)
            self.give_back(host, name)

    # -- offers ---------------------------------------------------------------------------------

    def due(self) -> int | None:
        """The stamp at which there is work for `offer`."""
        if not (self._queues or self._starts):
            return None
        queued = list(self._queued_limits())
        if any(map(self._can_offer, queued)):
            return 0
        due = []
        for limit in self.bounds if self._starts else ():
            for (_, stamp, _), _ in self._starts.items(*_range_of(limit)):
                delay_ms = 1 if limit in queued else _CLEANING_MS
                due.append(stamp + self._bounds_of(limit).minute_ms + delay_ms)
                break
        return min(due, default=None)

    def tick(self, stamp: int) -> None:
        """Forget the starts that are older than a minute."""
        for limit in self.bounds:
            self._drop_old_starts(limit, stamp)

    def offer(self) -> Iterator[StepName]:
        """Make offers while there is room, and yield their steps."""
        for limit in list(self._queued_limits()):
            while self._can_offer(limit) and self._queues.count(*_range_of(limit)):
                (_, ticket), name = next(self._queues.items(*_range_of(limit)))
                self._put_request(name, _Request(limit, ticket, is_offered=True))
                yield name

    def _queued_limits(self) -> Iterator[str]:
        """Those for which steps wait without an offer."""
        start: Any = None
        while (row := next(self._queues.items(start, None), None)) is not None:
            (limit, _), _ = row
            yield limit
            _, start = _range_of(limit)

    def _bounds_of(self, limit: str) -> Bounds:
        return Bounds(*self.bounds.get(limit, ()))

    def _can_offer(self, limit: str) -> bool:
        return self._room(limit) > self._offered[limit]

    def _room(self, limit: str) -> int:
        """How many more attempts may begin now."""
        bounds = self._bounds_of(limit)
        room = bounds.at_once - self._running[limit] if bounds.at_once else maxsize
        if bounds.per_minute:
            room = min(room, bounds.per_minute - self._counted_starts(limit))
        return room

    def _counted_starts(self, limit: str) -> int:
        return self._starts.count(*_range_of(limit)) + self._unbegun[limit]

    def _drop_old_starts(self, limit: str, stamp: int) -> None:
        old: Any = (limit,), (limit, stamp - self._bounds_of(limit).minute_ms)
        if self._starts.count(*old):
            self._starts.cut(*old)

    # -- rows -----------------------------------------------------------------------------------

    def _request(self, name: StepName, limit: str) -> _Request:
        """The one that a step has for this limit, or else a new one."""
        fields = self._requests.get(name)
        if fields is not None and (request := _Request._make(fields)).limit == limit:
            return request
        self._last_ticket += 1
        return _Request(limit, self._last_ticket)

    def _put_request(self, name: StepName, request: _Request | None) -> None:
        if (fields := self._requests.pop(name, None)) is not None:
            old = _Request._make(fields)
            if old.is_offered:
                _add(self._offered, old.limit, -1)
                del self._with_offer[name]
            else:
                del self._queues[old.limit, old.ticket]
        if request is not None:
            self._requests[name] = tuple(request)
            self._index_request(name, request)

    def _index_request(self, name: StepName, request: _Request) -> None:
        if request.is_offered:
            _add(self._offered, request.limit, 1)
            self._with_offer[name] = request.limit
        else:
            self._queues[request.limit, request.ticket] = name

    def _put_permit(self, owner: str, name: str, permit: _Permit | None) -> None:
        if (fields := self._permits.pop((owner, name), None)) is not None:
            self._count_permit(owner, _Permit._make(fields), -1)
        if permit is not None:
            self._permits[owner, name] = tuple(permit)
            self._count_permit(owner, permit, 1)

    def _count_permit(self, owner: str, permit: _Permit, change: int) -> None:
        _add(self._owners, owner, change)
        _add(self._running, permit.limit, change)
        if not permit.has_begun:
            _add(self._unbegun, permit.limit, change)

    # -- snapshots ------------------------------------------------------------------------------

    def snapshot(self) -> dict[str, Any]:
        """Its part of the store's snapshot. Those of earlier feature levels must not have one."""
        if not (self.bounds or self._last_ticket):
            return {}
        rows = Frozen(self._requests), Frozen(self._permits), Frozen(self._starts)
        return {"limits": (self.bounds.copy(), self._last_ticket, *rows)}

    def load(self, snapshot: Any) -> None:
        """See `Standard.load`."""
        if "limits" not in snapshot:
            return
        bounds, last_ticket, requests, permits, starts = snapshot["limits"]
        self.bounds = dict(bounds)
        self._last_ticket = natural(last_ticket)
        self._requests = load_rows(requests, len(_Request._fields))
        self._permits = load_rows(permits, len(_Permit._fields))
        self._starts = load_rows(starts, 1)
        for name, fields in self._requests.items():
            self._index_request(name, _Request._make(fields))
        for (owner, _), fields in self._permits.items():
            self._count_permit(owner, _Permit._make(fields), 1)

    def let_go(self) -> bool:
        """See `Pages.let_go`."""
        parts = self._requests, self._permits, self._starts, self._queues, self._with_offer
        return any(part.let_go() for part in parts)


def _range_of(limit: str) -> tuple[Any, Any]:
    """The start and the end of the keys that begin with a limit."""
    return (limit,), (limit + "\0",)


def _add(counts: Counter[str], name: str, change: int) -> None:
    counts[name] += change
    if not counts[name]:
        del counts[name]
