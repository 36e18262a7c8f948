"""Tracks requests to change the government and derives the next change from them.

This is the half of the leader role that does not write to the log.
"""

from paxos_ray.core.dissemination import Dissemination
from paxos_ray.core.government import Government
from paxos_ray.core.messages import Report
from paxos_ray.core.next_change import JoinRequest, LeaderView, next_change
from paxos_ray.core.position import Position
from paxos_ray.core.state import State

Admission = tuple[int | None, str | None]
"""The response to a request: `(ticket, reason for any delay)` or `(None, rejection reason)`."""


class ChangeRequests(Dissemination):
    """Tracks membership requests, resolves their tickets and picks the next change."""

    government: Government
    """The committed government, which this citizen leads."""

    def __init__(self, state: State) -> None:
        super().__init__(state)
        self.join_requests: dict[str, tuple[JoinRequest, list[int]]] = {}
        self.emigrants: dict[str, list[int]] = {}
        # The (ticket, position) of each unacknowledged change.
        self.changes: list[tuple[int, Position]] = []
        self.established = False  # whether the whole majority has committed the government
        self._report = state.report()
        self._cached_report: Report | None = None  # the report that `_cached_change` is based on
        self._cache_key: tuple[object, ...] | None = None  # all inputs of `_cached_change`
        self._cached_change: Government | None = None
        self._loading: dict[str, int] = {}  # citizen ID -> when it was first seen without the state
        self.successor: str | None = None  # the citizen that should lead next

    def embark(self, request: JoinRequest) -> Admission:
        """Add a citizen. Requests for the same citizen are merged."""
        citizen = request.citizen
        present = self.government.citizens.get(citizen.id)
        if present is not None:
            if present.cookie != citizen.cookie:
                advice = "add the newcomer under a new ID, and then remove the old one"
                return None, f"{citizen.id} is still a citizen: {advice}"
            return self._confirm_change(self.government.arrived[citizen.id])
        waiting = self.join_requests.get(citizen.id)
        if waiting is not None and waiting[0].citizen.cookie != citizen.cookie:
            return None, f"{citizen.id} is already being added with another cookie"
        ticket = self.state.ticket()
        self.join_requests.setdefault(citizen.id, (request, []))[1].append(ticket)
        self._invalidate_cache()
        return ticket, None

    def emigrate(self, id: str) -> Admission:
        """Remove a citizen."""
        if id not in self.government.citizens:
            return self._confirm_change(self.government.position)
        if all(other == id or other in self.emigrants for other in self.government.citizens):
            return None, f"{id} cannot be removed: no other citizen would be left"
        ticket = self.state.ticket()
        self.emigrants.setdefault(id, []).append(ticket)
        self._invalidate_cache()
        if next_change(self.government, self._view(self._report)) is None:
            return (
                ticket,
                f"{id} stays until another citizen can take its seat: add one under a new ID",
            )
        return ticket, None

    def hand_over(self, id: str) -> None:
        """Hand leadership to `id` if that can be the next change. Otherwise, do nothing."""
        if id != self.government.leader and id in self.government.citizens:
            self.successor = id
            self._invalidate_cache()
            after = self._next_government()
            if after is None or after.leader != id:
                self.successor = None
                self._invalidate_cache()

    def _confirm_change(self, position: Position) -> Admission:
        ticket = self.state.ticket()
        self.changes.append((ticket, position))
        if self.established:
            self._resolve_changes()
        return ticket, None

    def _resolve_changes(self) -> None:
        for ticket, position in self.changes:
            self.state.resolve(ticket, position)
        self.changes.clear()

    def _next_government(self) -> Government | None:
        """Return the next government, or None. Cached until one of its inputs changes."""
        state, report = self.state, self._report
        if report is not self._cached_report:
            self._cached_report = report
            if report.loading or self._loading:
                self.update_loading()
        elif not state.unseatable and not (self._loading and self._stuck()):
            return self._cached_change
        if state.unseatable:
            state.unseatable = {
                id: until for id, until in state.unseatable.items() if until > state.now
            }
        stuck = self._stuck() if self._loading else ()
        reported = (report.acclimated, report.reached, report.silent, report.loading)
        key = (*reported, stuck, tuple(state.unseatable))
        if key != self._cache_key:
            self._cache_key = key
            self._cached_change = next_change(self.government, self._view(report))
        return self._cached_change

    def _invalidate_cache(self) -> None:
        """Discard the cached change after an input other than the report has changed."""
        self._cached_report = self._cache_key = None

    def update_loading(self) -> None:
        """Update the set of citizens that are missing the application state.

        A citizen is in the set if it is not listed as acclimated, or if it reported that the state
        is missing and has not reported otherwise since.
        """
        state, report = self.state, self._report
        before, acclimated = self._loading, self.government.acclimated
        denied = {state.id, *report.reached}.difference(report.loading)
        self._loading = {
            id: before.get(id, state.now)
            for id in self.government.citizens
            if id not in acclimated or id in report.loading or (id in before and id not in denied)
        }

    def _stuck(self) -> tuple[str, ...]:
        """Return the citizens that have been without the state for longer than allowed."""
        since = self.state.now - self.state.limits.acclimation
        return tuple(id for id, began in self._loading.items() if began <= since)

    def _view(self, report: Report) -> LeaderView:
        state, limits = self.state, self.state.limits
        lost = [
            id
            for id, silence in report.silent
            if silence >= limits.timeout
            and (id in self.government.acclimated or silence >= limits.newcomer_timeout)
        ]
        stuck = [id for id in self._stuck() if id not in report.acclimated]
        return LeaderView(
            reached=(state.id, *report.reached),
            away=(*(id for id, _ in report.silent), *state.unseatable),
            lost=lost,
            loading=report.loading,
            stuck=stuck,
            acclimated=report.acclimated,
            emigrants=tuple(self.emigrants),
            newcomers=tuple(request for request, _ in self.join_requests.values()),
            size=limits.parliament_size,
            floor=limits.parliament_floor | 1,  # the number of voters never stays even
            successor=self.successor,
        )
