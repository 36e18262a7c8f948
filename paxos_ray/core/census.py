"""Tracks the progress of a citizen's replication targets and reports it upward."""

from dataclasses import dataclass

from paxos_ray.core.government import Cookie, Government
from paxos_ray.core.messages import Report
from paxos_ray.core.position import Ballot, Position


class ReplicationTree:
    """The replication tree: leader → majority → minority → constituents.

    The tree is derived from the government alone. Each level is distributed round-robin among the
    members of the level above. Empty levels are skipped.

    `constituency` maps each ID to its children.
    """

    __slots__ = ("constituency",)

    def __init__(self, government: Government) -> None:
        self.constituency: dict[str, tuple[str, ...]] = {id: () for id in government.citizens}
        above: tuple[str, ...] = (government.leader,)
        for level in (government.majority[1:], government.minority, government.constituents):
            if level:
                for index, id in enumerate(above):
                    self.constituency[id] = level[index :: len(above)]
                above = level


@dataclass(slots=True, eq=False)
class Contact:
    """One recipient's replication progress. Times are in ms on the sender's clock."""

    id: str
    cookie: Cookie
    heard_at: int  # when it last replied, or became a contact if it never has
    due: int  # when to send it the next pulse
    top: Position | None = None  # the end of its committed log, as it last reported
    expected: Position | None = None  # the value of `top` once it appends everything sent to it
    # The ballot and last position of its accepted entries.
    accepted: tuple[Ballot, Position] | None = None
    failing: bool = False  # whether the last pulse to it was lost
    report: Report | None = None  # its last report under the current government
    in_flight: str | None = None  # the ID of the pulse in flight to it
    needs_more: bool = False  # whether it was missing more entries than fit in the last pulse


class Census:
    """A citizen's contacts under one government.

    `targets` are the citizens that it replicates the log to: its children in the replication tree
    and, recursively, the children of any target that it cannot reach.
    """

    def __init__(
        self, id: str, government: Government, now: int, timeout: int, before: Census | None
    ) -> None:
        self.government = government
        self._number = government.position.government
        self.tree = ReplicationTree(government)
        self.targets: list[Contact] = []
        self._id = id
        self._in_majority = id in government.majority
        self._listed = id in government.acclimated
        self._timeout = timeout
        self.contacts: dict[str, Contact] = {}
        self._cached_report: tuple[tuple[Position, Position, bool], Report] | None = None
        if before is not None:
            for contact in before.contacts.values():
                if government.lists(contact.id, contact.cookie):
                    contact.report, contact.in_flight, contact.due = None, None, now
                    self.contacts[contact.id] = contact
            self.targets = before.targets
        self.retarget(now)

    def contact(self, id: str, now: int, government: Government | None = None) -> Contact:
        """Return the contact for `id`, creating it if necessary.

        A new contact takes its cookie from `government`, which defaults to the current government.
        """
        contact = self.contacts.get(id)
        if contact is None:
            cookie = (government or self.government).citizens[id].cookie
            contact = self.contacts[id] = Contact(id, cookie, heard_at=now, due=now)
        return contact

    def retarget(self, now: int) -> None:
        """Recompute the targets after a contact becomes reachable or unreachable."""
        before = [contact.id for contact in self.targets]
        self.targets = []
        self._cached_report = None
        pending = list(self.tree.constituency.get(self._id, ()))
        while pending:
            contact = self.contact(pending.pop(0), now)
            if contact.id not in before:  # a new target, so its recorded progress is stale
                contact.failing, contact.heard_at, contact.due = False, now, now
                contact.report = None
            self.targets.append(contact)
            if contact.failing:
                pending.extend(self.tree.constituency[contact.id])

    def failed(self, contact: Contact, now: int) -> None:
        """Record that a pulse to this contact was lost."""
        if not contact.failing:
            contact.failing = True
            self.retarget(now)

    def answered(self, contact: Contact, report: Report | None, now: int) -> None:
        """Record a contact's reply. Reports made under another government are ignored."""
        contact.heard_at = now
        if report is not None and report[0] == self._number and report != contact.report:
            contact.report, self._cached_report = report, None
        if contact.failing:
            contact.failing = False
            self.retarget(now)

    def hint(self, id: str, now: int) -> None:
        """Treat a citizen that is suspected dead as having been silent for `timeout`."""
        contact = self.contacts.get(id)
        if contact is not None and contact in self.targets:
            contact.heard_at = min(contact.heard_at, now - self._timeout)
            self._cached_report = None
            self.failed(contact, now)

    def report(self, top: Position, minimum: Position, stateful: bool, now: int) -> Report:
        """Build the report for this citizen's parent in the replication tree.

        The leader's report covers the whole island. Every citizen in the subtree has the log up to
        the report's `minimum`. The following citizens hold that value at the current trim point:

        - majority members without the application state;
        - citizens that have not reported under this government (but see `_assumed_position`);
        - unreachable citizens, for `timeout` ms. Majority members never time out, because a new
          leader may have been wrongly told that one was dead before it took over.

        Args:
            top: The end of this citizen's committed log.
            minimum: The current trim point.
            stateful: Whether this citizen has the application state.
            now: The current time, in ms.
        """
        least = top if stateful or not self._in_majority else minimum
        unlisted = stateful and not self._listed
        if not self.targets:
            own = (self._id,)
            return Report(
                self._number, least, own if unlisted else (), (), (), () if stateful else own
            )
        key = (least, minimum, stateful)
        if self._cached_report is not None and self._cached_report[0] == key:
            return self._cached_report[1]
        report, complete = self._report(least, minimum, unlisted, stateful, now)
        # If every target was reached, the report does not depend on the time and can be cached.
        self._cached_report = (key, report) if complete else None
        return report

    def _report(
        self, least: Position, minimum: Position, unlisted: bool, stateful: bool, now: int
    ) -> tuple[Report, bool]:
        acclimated: list[str] = [self._id] if unlisted else []
        loading: list[str] = [] if stateful else [self._id]
        reached: list[str] = []
        silent: list[tuple[str, int]] = []
        complete = True
        for contact in self.targets:
            subtree = contact.report
            if contact.failing:
                complete = False
                silence = now - contact.heard_at
                silent.append((contact.id, silence))
                in_majority = contact.id in self.government.majority
                if (in_majority or silence < self._timeout) and minimum < least:
                    least = minimum
            elif subtree is None:
                complete = False
                least = min(least, self._assumed_position(contact, minimum))
            else:
                reached.append(contact.id)
                reached += subtree.reached
                silent += subtree.silent
                acclimated += subtree.acclimated
                loading += subtree.loading
                if subtree.minimum < least:
                    least = subtree.minimum
                if subtree.minimum < minimum:  # a citizen in this subtree will need a snapshot
                    loading += (contact.id, *subtree.reached)
        report = Report(
            self._number, least, tuple(acclimated), tuple(reached), tuple(silent), tuple(loading)
        )
        return report, complete

    def _assumed_position(self, contact: Contact, minimum: Position) -> Position:
        """Return the position of a contact that has not reported under this government.

        A constituent has no children in the tree, so its last known top is safe to use. Any other
        citizen is assumed to be at the trim point, because its children's progress is unknown.
        """
        top = contact.top
        if top is None or top < minimum or contact.id not in self.government.constituents:
            return minimum
        return top
