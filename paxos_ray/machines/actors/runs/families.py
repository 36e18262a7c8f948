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
from typing import Any, Final

from paxos_ray.machines.actors.schema.family_rows import Link, Order, ParentId, Retries, Sweep
from paxos_ray.machines.actors.schema.run_rows import RunKey
from paxos_ray.machines.actors.tables import Tables
from paxos_ray.machines.standard.base import first, natural
from paxos_ray.machines.standard.table import span

SWEPT_PER_ENTRY: Final = 100
"""The most children that a store cancels in one entry. It is part of `Feature.FAMILIES`."""


class Families:
    """The links, orders, sweeps and retries of one store."""

    __slots__ = (
        *("_children", "_children_per_parent", "_last_place", "_links", "_orders", "_retries"),
        *("_given_up", "_sweeps"),
    )

    def __init__(self, tables: Tables) -> None:
        self._links = tables.links
        self._children = tables.children
        self._children_per_parent = tables.children_per_parent
        self._orders = tables.orders
        self._given_up = tables.given_up
        self._sweeps = tables.sweeps
        self._retries = tables.retries  # unless they are the default
        self._last_place = 0

    def __bool__(self) -> bool:
        return bool(self._children_per_parent or self._orders)

    # -- links --------------------------------------------------------------------------------

    def link_of(self, child: RunKey) -> Link | None:
        """The link of a child; None if it has no parent."""
        return self._links.get(child)

    def children(self, parent: ParentId, after: int = 0) -> Iterator[tuple[int, RunKey]]:
        """The children of a run with places above `after`, each with its place."""
        rows = self._children.items((*parent, after + 1), (*parent, maxsize))
        return ((place, child) for (_, _, place), child in rows)

    def latest_children(self, parent: ParentId) -> Iterator[RunKey]:
        """The children of a run, the latest first."""
        rows = self._children.items(*span(*parent), reverse=True)
        return (child for _, child in rows)

    def count_children(self, parent: ParentId) -> int:
        """The number of a run's children in this store."""
        return self._children_per_parent.get(parent, 0)

    def add(self, child: RunKey, link: Link) -> None:
        """Give a child its link, at the next place."""
        self._last_place += 1
        self._links.put(child, link._replace(place=self._last_place))

    def rename(self, delayed: RunKey, child: RunKey) -> None:
        """A delayed message is due, and has got its id."""
        if (link := self._links.pop(delayed)) is not None:
            self._links.put(child, link._replace(timer_id=0))

    def remove(self, run: RunKey) -> None:
        """A run is deleted, or a message is gone without having started one."""
        self._orders.pop(run)
        self._retries.pop(run)
        link = self._links.pop(run)
        if link is not None and self._given_up and not self.count_children(link.parent_id):
            self._given_up.pop(link.parent_id)

    def give_up(self, parent: ParentId) -> None:
        """Note that the present children of a run are not wanted any more: see `dependencies`. The
        note stays as long as any of its children, even if the run goes."""
        if self.count_children(parent):
            self._given_up.put(parent, (self._last_place,))

    def is_given_up(self, child: RunKey) -> bool:
        """Whether `give_up` has reached a run. It spares the children that clean up."""
        link = self._links.get(child) if self._given_up else None
        if link is None or link.is_cleanup:
            return False
        last = self._given_up.get(link.parent_id)
        return last is not None and link.place <= last.value

    # -- orders -------------------------------------------------------------------------------

    def order_of(self, run: RunKey) -> Order | None:
        """The order of a run, if it has one."""
        return self._orders.get(run)

    def ordered(self) -> list[RunKey]:
        """The runs that have an order."""
        return [run for run, _ in self._orders.items()]

    def order(self, run: RunKey, force: bool) -> None:
        """Give a run an order that has no effect yet. One by force stays so."""
        earlier = self.order_of(run)
        force |= earlier is not None and earlier.force
        self._orders.put(run, Order(force, has_effect=False))

    def take_effect(self, run: RunKey) -> Order | None:
        """Let the order of a run take effect, and return it; None if no order waits for that."""
        order = self.order_of(run)
        if order is None or order.has_effect:
            return None
        self._orders.put(run, order._replace(has_effect=True))
        return order

    def lift(self, run: RunKey) -> None:
        """Remove the order of a run, if that has taken effect."""
        order = self.order_of(run)
        if order is not None and order.has_effect:
            self._orders.pop(run)

    # -- retries ------------------------------------------------------------------------------

    def retries_of(self, run: RunKey) -> Retries:
        """The retries of any run."""
        return self._retries.get(run) or Retries()

    def count_retry(self, run: RunKey) -> None:
        """A run is retried."""
        self._retries.put(run, Retries(self.retries_of(run).made + 1))

    def stop_handler(self, failed: RunKey) -> None:
        """See `Retries`."""
        self._retries.put(failed, self.retries_of(failed)._replace(is_cancelled=True))

    def plan_retry(self, child: RunKey, due: int) -> None:
        """See `Retries`."""
        retries = self.retries_of(child)
        if retries.due != due:
            self._retries.put(child, retries._replace(due=due))

    # -- sweeps -------------------------------------------------------------------------------

    @property
    def is_sweeping(self) -> bool:
        """Whether `take_swept` has work to do."""
        return bool(self._sweeps)

    def begin_sweep(self, parent: ParentId, force: bool) -> bool:
        """Have the present children of a run cancelled. Returns whether it has any here."""
        if not self.count_children(parent):
            return False
        self._sweeps.put((*parent, force), Sweep(done=0, last=self._last_place))
        return True

    def take_swept(self) -> list[tuple[RunKey, bool]]:
        """The next children to cancel, each with whether that is by force."""
        swept = []
        left = SWEPT_PER_ENTRY
        while self._sweeps and left:
            sweep, (done, last) = next(self._sweeps.items())
            group_id, number, force = sweep
            rows = self._children.items((group_id, number, done + 1), (group_id, number, last + 1))
            children = [child for _, child in first(rows, left)]
            links = [self._links[child] for child in children]
            if len(children) < left:
                self._sweeps.pop(sweep)
            else:
                self._sweeps.put(sweep, Sweep(links[-1].place, last))
            left -= max(len(children), 1)
            order = Order(force, has_effect=True)
            pairs = zip(children, links, strict=True)
            swept += [(child, force) for child, link in pairs if order.concerns(link)]
        return swept

    # -- snapshots ----------------------------------------------------------------------------

    def snapshot(self) -> dict[str, Any]:
        """The part of the store's head that describes the families."""
        return {"last place": self._last_place}

    def load(self, head: Any) -> None:
        """See `Standard.load`."""
        self._last_place = natural(head.get("last place", 0))
