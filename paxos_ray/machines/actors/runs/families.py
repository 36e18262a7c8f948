"""The parents of a group's runs, and the cancellations that pass from parents to children.

1. A run has at most one parent: the run whose start, call or message has created it. So the runs
   form trees, without cycles.
2. The *link* to the parent is in the store of the child, and lives as long as the child. A message
   has its link while it waits, before there is a run.
3. To cancel a run with its children leaves an *order* at that run. The order *takes effect* when
   the run has got its cancellation, has ended or is paused. Otherwise the run might fail with the
   error of a cancelled child, before it has seen its own cancellation.
4. Then each store *sweeps* its children of that run, some in each entry, and gives them the same
   order. A child that arrives later gets it at once.
5. Only an order by force concerns a child that its parent has started for cleaning up.
6. An order is lifted when its run is retried, continues as new, or is deleted. Its sweeps go on.
7. A failed child is retried when a step of its parent waits for it, if the parent was retried since
   the failure. A step can plan that otherwise: for its next attempt, or never.

All of this is part of the stored state, from `Feature.FAMILIES` on, and the last rule from
`Feature.RETRIED_CHILDREN`.
"""

from __future__ import annotations

from collections.abc import Iterator
from sys import maxsize
from typing import Any, Final, NamedTuple

from paxos_ray.machines.actors.schema.item_rows import ITEM_BYTES
from paxos_ray.machines.paging.paged_map import Pages
from paxos_ray.machines.standard.base import first, natural
from paxos_ray.machines.values.paged_snapshot import Fields, Frozen, load_rows

SWEPT_PER_ENTRY: Final = 100
"""The most children that a store cancels in one entry. It is part of `Feature.FAMILIES`."""

_LINK_BYTES: Final = 4 * ITEM_BYTES  # with its index

RunKey = tuple[str, str]
"""The key of an actor, and the id of one of its runs."""

ParentId = tuple[str, int]
"""The id of a group, and the number of one of its runs. Unlike names, these are never reused."""


class Link(NamedTuple):
    """The parent of a run, by its names and by its `ParentId`. The `place`s give the order in which
    the children of a group have arrived. A delayed message has the id of its timer, else 0."""

    group: str
    key: str
    id: str
    group_id: str
    number: int
    is_cleanup: bool
    timer_id: int
    place: int = 0

    @property
    def position(self) -> tuple[str, int, int]:
        """Among the children of all parents."""
        return self.group_id, self.number, self.place


class Order(NamedTuple):
    """The children of a run are to be cancelled."""

    force: bool
    has_effect: bool

    def concerns(self, link: Link) -> bool:
        """Whether it applies to this child now."""
        return self.has_effect and (self.force or not link.is_cleanup)


class Retries(NamedTuple):
    """A run has had `made` retries. If it has failed, its parent retries it once that has
    had `due` retries itself."""

    made: int = 0
    due: int = 1


class Families:
    """The links, orders, sweeps and retries of one store."""

    __slots__ = ("_children", "_last_place", "_links", "_orders", "_retries", "_sweeps")

    def __init__(self) -> None:
        self._links: Pages[RunKey, Fields] = Pages()
        self._orders: Pages[RunKey, Fields] = Pages()
        # By `ParentId` and force: the last place that is done, and the last that is to be done.
        self._sweeps: Pages[tuple[str, int, bool], Fields] = Pages()
        self._retries: Pages[RunKey, Fields] = Pages()  # unless they are the default
        self._last_place = 0
        self._children: Pages[tuple[str, int, int], RunKey] = Pages()  # follows from the links

    def __bool__(self) -> bool:
        return bool(self._links or self._orders)

    @property
    def size_bytes(self) -> int:
        """About its memory."""
        return _LINK_BYTES * len(self._links) + ITEM_BYTES * (
            len(self._orders) + len(self._retries)
        )

    # -- links --------------------------------------------------------------------------------

    def link_of(self, child: RunKey) -> Link | None:
        """The link of a child; None if it has no parent."""
        fields = self._links.get(child)
        return None if fields is None else Link._make(fields)

    def children(self, parent: ParentId, after: int = 0) -> Iterator[tuple[int, RunKey]]:
        """The children of a run with places above `after`, each with its place."""
        rows = self._children.items((*parent, after + 1), (*parent, maxsize))
        return ((place, child) for (_, _, place), child in rows)

    def latest_children(self, parent: ParentId) -> Iterator[RunKey]:
        """The children of a run, the latest first."""
        rows = self._children.items((*parent, 0), (*parent, maxsize), reverse=True)
        return (child for _, child in rows)

    def count_children(self, parent: ParentId) -> int:
        """The number of a run's children in this store."""
        return self._children.count((*parent, 0), (*parent, maxsize))

    def add(self, child: RunKey, link: Link) -> None:
        """Give a child its link, at the next place."""
        self._last_place += 1
        self._set(child, link._replace(place=self._last_place))

    def rename(self, delayed: RunKey, child: RunKey) -> None:
        """A delayed message is due, and has got its id."""
        if (link := self.link_of(delayed)) is not None:
            del self._links[delayed]
            self._set(child, link._replace(timer_id=0))

    def remove(self, run: RunKey) -> None:
        """A run is deleted, or a message is gone without having started one."""
        self._orders.pop(run, None)
        self._retries.pop(run, None)
        if (link := self.link_of(run)) is not None:
            del self._links[run]
            del self._children[link.position]

    def _set(self, child: RunKey, link: Link) -> None:
        self._links[child] = tuple(link)
        self._children[link.position] = child

    # -- orders -------------------------------------------------------------------------------

    def order_of(self, run: RunKey) -> Order | None:
        """The order of a run, if it has one."""
        fields = self._orders.get(run)
        return None if fields is None else Order._make(fields)

    def ordered(self) -> list[RunKey]:
        """The runs that have an order."""
        return list(self._orders)

    def order(self, run: RunKey, force: bool) -> None:
        """Give a run an order that has no effect yet. One by force stays so."""
        earlier = self.order_of(run)
        force |= earlier is not None and earlier.force
        self._orders[run] = tuple(Order(force, has_effect=False))

    def take_effect(self, run: RunKey) -> Order | None:
        """Let the order of a run take effect, and return it; None if no order waits for that."""
        order = self.order_of(run)
        if order is None or order.has_effect:
            return None
        self._orders[run] = tuple(order._replace(has_effect=True))
        return order

    def lift(self, run: RunKey) -> None:
        """Remove the order of a run, if that has taken effect."""
        order = self.order_of(run)
        if order is not None and order.has_effect:
            del self._orders[run]

    # -- retries ------------------------------------------------------------------------------

    def retries_of(self, run: RunKey) -> Retries:
        """The retries of any run."""
        return Retries(*self._retries.get(run, ()))

    def count_retry(self, run: RunKey) -> None:
        """A run is retried."""
        self._retries[run] = tuple(Retries(self.retries_of(run).made + 1))

    def plan_retry(self, child: RunKey, due: int) -> None:
        """See `Retries`."""
        retries = self.retries_of(child)
        if retries.due != due:
            self._retries[child] = tuple(retries._replace(due=due))

    # -- sweeps -------------------------------------------------------------------------------

    @property
    def is_sweeping(self) -> bool:
        """Whether `take_swept` has work to do."""
        return bool(self._sweeps)

    def begin_sweep(self, parent: ParentId, force: bool) -> bool:
        """Have the present children of a run cancelled. Returns whether it has any here."""
        if not self.count_children(parent):
            return False
        self._sweeps[*parent, force] = 0, self._last_place
        return True

    def take_swept(self) -> list[tuple[RunKey, bool]]:
        """The next children to cancel, each with whether that is by force."""
        swept = []
        left = SWEPT_PER_ENTRY
        while self._sweeps and left:
            sweep, (done, last) = self._sweeps.first()
            group_id, number, force = sweep
            rows = self._children.items((group_id, number, done + 1), (group_id, number, last + 1))
            children = [child for _, child in first(rows, left)]
            links = [Link._make(self._links[child]) for child in children]
            if len(children) < left:
                del self._sweeps[sweep]
            else:
                self._sweeps[sweep] = links[-1].place, last
            left -= max(len(children), 1)
            order = Order(force, has_effect=True)
            pairs = zip(children, links, strict=True)
            swept += [(child, force) for child, link in pairs if order.concerns(link)]
        return swept

    # -- snapshots ----------------------------------------------------------------------------

    def snapshot(self) -> dict[str, Any]:
        """Its part of the store's snapshot. Those of earlier feature levels must have none."""
        retries = {"retries": Frozen(self._retries)} if self._retries else {}
        if not (self._last_place or self._orders):
            return retries
        parts = Frozen(self._links), Frozen(self._orders), Frozen(self._sweeps)
        return {"families": (self._last_place, *parts), **retries}

    def load(self, snapshot: Any) -> None:
        """See `Standard.load`."""
        if "retries" in snapshot:
            self._retries = load_rows(snapshot["retries"], len(Retries._fields))
        if "families" in snapshot:
            last_place, links, orders, sweeps = snapshot["families"]
            self._last_place = natural(last_place)
            self._links = load_rows(links, len(Link._fields))
            self._orders = load_rows(orders, len(Order._fields))
            self._sweeps = load_rows(sweeps, 2)
            rows = ((Link._make(link).position, child) for child, link in self._links.items())
            self._children = Pages(sorted(rows))

    def let_go(self) -> bool:
        """See `Pages.let_go`."""
        parts = self._links, self._orders, self._sweeps, self._retries, self._children
        return any(part.let_go() for part in parts)
