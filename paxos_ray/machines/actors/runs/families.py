"""Tracks the parents of a group's runs and propagates cancellations to children.

1. A run has at most one parent: the run whose start, call or message created it. Runs therefore
   form trees, without cycles.
2. The *link* to the parent is kept in the child's store and lives as long as the child. A waiting
   message already has its link, before the run exists.
3. Cancelling a run together with its children places an *order* on that run. The order *takes
   effect* once the run receives its cancellation, ends or pauses. Any earlier, and the run could
   fail with a cancelled child's error before seeing its own cancellation.
4. Each store then *sweeps* its children of that run, one batch per log entry, and gives them the
   same order. A child that arrives later receives the order immediately.
5. Only a forced order applies to a child that its parent started for cleanup.
6. An order is lifted when its run is retried, continues as new, or is deleted. Its sweeps continue.
7. A failed child is retried when one of its parent's steps waits for it, provided that the parent
   has been retried since the failure. A step can override this to retry on its next attempt, or
   never.

All of this is part of the stored state since `Feature.FAMILIES`, and the last rule since
`Feature.RETRIED_CHILDREN`.
"""

from collections.abc import Iterator
from sys import maxsize
from typing import Final

from paxos_ray.machines.actors.schema.family_rows import Link, Order, ParentId, Retries, Sweep
from paxos_ray.machines.actors.schema.run_rows import RunKey
from paxos_ray.machines.actors.tables import Tables
from paxos_ray.machines.standard.base import first
from paxos_ray.machines.standard.table import span

SWEPT_PER_ENTRY: Final = 100
"""The maximum number of children a store cancels per entry. Part of `Feature.FAMILIES`."""


class Families:
    """The links, orders, sweeps and retries of one store."""

    def __init__(self, tables: Tables) -> None:
        self._links = tables.links
        self._children = tables.children
        self._children_per_parent = tables.children_per_parent
        self._orders = tables.orders
        self._given_up = tables.given_up
        self._sweeps = tables.sweeps
        self._retries = tables.retries  # only non-default values are stored
        self.last_place = 0

    def __bool__(self) -> bool:
        return bool(self._children_per_parent or self._orders)

    # -- links --------------------------------------------------------------------------------

    def link_of(self, child: RunKey) -> Link | None:
        """Return a child's link, or None if it has no parent."""
        return self._links.get(child)

    def children(self, parent: ParentId, after: int = 0) -> Iterator[tuple[int, RunKey]]:
        """Iterate over a run's (place, child) pairs with places above `after`."""
        rows = self._children.items((*parent, after + 1), (*parent, maxsize))
        return ((place, child) for (_, _, place), child in rows)

    def latest_children(self, parent: ParentId) -> Iterator[RunKey]:
        """Iterate over a run's children, newest first."""
        rows = self._children.items(*span(*parent), reverse=True)
        return (child for _, child in rows)

    def count_children(self, parent: ParentId) -> int:
        """Return the number of a run's children in this store."""
        return self._children_per_parent.get(parent, 0)

    def add(self, child: RunKey, link: Link) -> None:
        """Store a child's link, assigning it the next place."""
        self.last_place += 1
        self._links.put(child, link._replace(place=self.last_place))

    def rename(self, delayed: RunKey, child: RunKey) -> None:
        """Move a delayed message's link to the ID it received when it came due."""
        if (link := self._links.pop(delayed)) is not None:
            self._links.put(child, link._replace(timer_id=0))

    def remove(self, run: RunKey) -> None:
        """Remove the rows of a deleted run, or of a message that started no run."""
        self._orders.pop(run)
        self._retries.pop(run)
        link = self._links.pop(run)
        if link is not None and self._given_up and not self.count_children(link.parent_id):
            self._given_up.pop(link.parent_id)

    def give_up(self, parent: ParentId) -> None:
        """Mark a run's current children as no longer wanted (see `dependencies`).

        The mark lasts as long as any of the children, even if the run is deleted.
        """
        if self.count_children(parent):
            self._given_up.put(parent, (self.last_place,))

    def is_given_up(self, child: RunKey) -> bool:
        """Return whether `give_up` applies to a run. Cleanup children are exempt."""
        link = self._links.get(child) if self._given_up else None
        if link is None or link.is_cleanup:
            return False
        last = self._given_up.get(link.parent_id)
        return last is not None and link.place <= last.value

    # -- orders -------------------------------------------------------------------------------

    def order_of(self, run: RunKey) -> Order | None:
        """Return a run's cancellation order, if any."""
        return self._orders.get(run)

    def ordered(self) -> list[RunKey]:
        """Return the runs that have a cancellation order."""
        return [run for run, _ in self._orders.items()]

    def order(self, run: RunKey, force: bool) -> None:
        """Place a pending cancellation order on a run. A forced order stays forced."""
        earlier = self.order_of(run)
        force |= earlier is not None and earlier.force
        self._orders.put(run, Order(force, has_effect=False))

    def take_effect(self, run: RunKey) -> Order | None:
        """Activate and return a run's pending order, or return None if it has none."""
        order = self.order_of(run)
        if order is None or order.has_effect:
            return None
        self._orders.put(run, order._replace(has_effect=True))
        return order

    def lift(self, run: RunKey) -> None:
        """Remove a run's order if it has taken effect."""
        order = self.order_of(run)
        if order is not None and order.has_effect:
            self._orders.pop(run)

    # -- retries ------------------------------------------------------------------------------

    def retries_of(self, run: RunKey) -> Retries:
        """Return a run's retry state, or the default."""
        return self._retries.get(run) or Retries()

    def count_retry(self, run: RunKey) -> None:
        """Increment a run's retry count."""
        self._retries.put(run, Retries(self.retries_of(run).made + 1))

    def stop_handler(self, failed: RunKey) -> None:
        """Prevent a handler from retrying a failed run. See `Retries`."""
        self._retries.put(failed, self.retries_of(failed)._replace(is_cancelled=True))

    def plan_retry(self, child: RunKey, due: int) -> None:
        """Set when a parent retries its failed child. See `Retries`."""
        retries = self.retries_of(child)
        if retries.due != due:
            self._retries.put(child, retries._replace(due=due))

    # -- sweeps -------------------------------------------------------------------------------

    @property
    def is_sweeping(self) -> bool:
        """Whether `take_swept` has work to do."""
        return bool(self._sweeps)

    def begin_sweep(self, parent: ParentId, force: bool) -> bool:
        """Start cancelling a run's current children. Returns whether this store has any."""
        if not self.count_children(parent):
            return False
        self._sweeps.put((*parent, force), Sweep(done=0, last=self.last_place))
        return True

    def will_sweep(self, link: Link, force: bool) -> bool:
        """Return whether a sweep, forced or not, has yet to reach a child."""
        sweep = self._sweeps.get((*link.parent_id, force))
        return sweep is not None and sweep.done < link.place <= sweep.last

    def take_swept(self) -> list[tuple[RunKey, bool]]:
        """Pop the next batch of children to cancel, as (child, force) pairs."""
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
