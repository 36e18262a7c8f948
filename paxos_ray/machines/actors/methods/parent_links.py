"""Links runs to their parents, for operations that create runs or cancel families.

A start, a message or a commit can create a child whose parent is in another group, so this code
reads the island's other stores. It never changes them. See `families` for the rules.
"""

from collections.abc import Mapping

from paxos_ray.machines.actors.methods.base import StoreBase
from paxos_ray.machines.actors.runs.dependencies import RUN_HANDLE
from paxos_ray.machines.actors.schema.attribute_rows import (
    NO_ATTRIBUTES,
)
from paxos_ray.machines.actors.schema.family_rows import (
    MAX_ANCESTORS,
    Link,
    Parent,
)
from paxos_ray.machines.actors.schema.rows import Plain, parser_of, plain_row
from paxos_ray.machines.actors.schema.run_rows import (
    CANCEL_RUN,
    END_RUN,
    ENDED,
    PAUSED,
    RunKey,
    RunRecord,
)
from paxos_ray.machines.context import Context
from paxos_ray.machines.level import Feature


class ParentLinks(StoreBase):
    """Base class for the operation mixins that deal with parents and children."""

    __slots__ = ()

    @property
    def _stores(self) -> Mapping[str, ParentLinks]:
        return self.island.stores

    def record_of(self, name: RunKey) -> RunRecord | None:
        """Return a run as programs see it, or None if it is unknown."""
        run = self._runs.get(*name)
        return None if run is None else parser_of(RunRecord)(self._for_programs(run, b""))

    def _parent_of(self, child: RunKey) -> tuple[str, Plain[RunRecord]] | None:
        link = self.families.link_of(child)
        store = None if link is None else self._stores.get(link.group)
        if link is None or store is None:
            return None
        run = store.record_of((link.key, link.id))
        if run is None or store._runs.parent_id(run) != (link.group_id, link.number):  # noqa: SLF001
            return None  # the parent is gone, and another run may have reused its name
        return link.group, plain_row(run)

    def _nearest_in_group(self, parent: Parent) -> RunRecord | None:
        """Return `parent` if it is in this group, or its nearest ancestor that is."""
        group = parent.group
        name = parent.key, parent.id
        for _ in range(MAX_ANCESTORS):
            store = self._stores.get(group)
            if store is self:
                return self._runs.get(*name)
            above = None if store is None else store._parent_of(name)  # noqa: SLF001
            if above is None:
                break
            group, fields = above
            run = parser_of(RunRecord)(fields)
            name = run.key, run.id
        return None

    def _is_being_cancelled(self, run: RunRecord) -> bool:
        """Return whether a run has a cancellation, or one is on its way from an ancestor."""
        if self._runs.has_cancellation(run):
            return True
        store = self
        families = self.families
        is_cleanup = False
        for _ in range(MAX_ANCESTORS):
            if (link := families.link_of((run.key, run.id))) is None:
                break
            is_cleanup |= link.is_cleanup  # only a forced order passes such a link
            if families.will_sweep(link, force=True):
                return True
            if families.will_sweep(link, force=False) and not is_cleanup:
                return True
            if (above := store._parent_of((run.key, run.id))) is None:
                break
            group, fields = above
            store = self._stores[group]
            families = store.families
            run = parser_of(RunRecord)(fields)
            order = families.order_of((run.key, run.id))
            if order is not None and not order.has_effect and (order.force or not is_cleanup):
                return True
        return False

    def _link(self, context: Context, parent: Parent, child: RunKey, timer_id: int = 0) -> None:
        store = self._stores.get(parent.group)
        if store is None or self.families.link_of(child) is not None:
            return
        runs = store._runs  # noqa: SLF001 - same class
        run = runs.get(parent.key, parent.id)
        # A late start from a deleted run may create a run with the same names.
        if run is None or (store is self and child == (run.key, run.id)):
            return
        link = Link(*parent[:3], *runs.parent_id(run), parent.is_cleanup, timer_id)
        self.families.add(child, link)
        if RUN_HANDLE in run.payload and context.level >= Feature.DEPENDENT_RUNS:
            self.dependencies.pass_on_late_child(child)
        self._inherit(context, store, (run.key, run.id), child)
        order = runs.families.order_of((run.key, run.id))
        if order is not None and order.concerns(link):
            self._cancel_child(context, child, order.force)

    def _inherit(self, context: Context, store: ParentLinks, parent: RunKey, child: RunKey) -> None:
        inherited = store.tables.attributes_of(parent)._replace(tags=())
        if inherited not in (NO_ATTRIBUTES, self._tables.attributes_of(child)):
            self._runs.set_attributes(context, child, inherited)

    def _cancel_child(self, context: Context, child: RunKey, force: bool) -> None:
        link = self.families.link_of(child)
        key, id = child
        if link is not None and link.timer_id:
            self._mail.withdraw(key, link.timer_id)
            self._forget_message(child)
        elif self._runs.get(key, id) is not None:
            self._cancel_tree(context, key, id, force, is_committed=True)
        else:  # its host drops the message, unless it has just started the run
            self._runs.send(context, key, id, _order_for(force))
            self.families.order(child, force)

    def _cancel_tree(
        self, context: Context, key: str, id: str, force: bool, is_committed: bool
    ) -> bool:
        is_open = self._notify_run(context, key, id, _order_for(force), b"", is_committed)
        if (run := self._runs.get(key, id)) is not None:
            self.families.order((key, id), force)
            if run.state in ENDED or run.state == PAUSED:
                self._runs.pass_on_order(run)
        return is_open


def _order_for(force: bool) -> str:
    return END_RUN if force else CANCEL_RUN
