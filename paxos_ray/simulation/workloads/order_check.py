"""Checks that calls of objects took effect between their invocation and their return.

That is linearizability. It needs no search for an order, since the log is one: `exactly_once` has
compared the results of all changes with it.
"""

from __future__ import annotations

from collections.abc import Iterable

from paxos_ray.simulation.histories.history import Operation
from paxos_ray.simulation.workloads.models import MODELS, CallContext
from paxos_ray.simulation.workloads.random_calls import untimed
from paxos_ray.simulation.workloads.reference_replay import ReferenceReplay


def find_misplaced_call(
    calls: Iterable[tuple[Operation, int | None]], replay: ReferenceReplay
) -> str | None:
    """Describe a call that has taken effect too early or too late, or return None.

    The calls are changes with their moment (see `ReferenceReplay`), and queries with None. A query
    may have seen any state from the latest that an earlier answer has shown.
    """
    events = {}
    for operation, moment in calls:
        events[operation.invoked] = operation, moment, False
        if operation.returned is not None:
            events[operation.returned] = operation, moment, True
    shown = 0  # the latest moment that an answer has shown
    since: dict[int, int] = {}
    for _, (operation, moment, has_returned) in sorted(events.items()):
        if not has_returned:
            since[operation.invoked] = shown
            if moment is not None and moment <= shown:
                return f"{operation}: its effect was visible before it was invoked"
            continue
        if moment is None:
            moment = _first_matching_moment(operation, since[operation.invoked], replay)
            if moment is None:
                return f"{operation}: no state since its invocation has this result"
        shown = max(shown, moment)
    return None


def _first_matching_moment(query: Operation, since: int, replay: ReferenceReplay) -> int | None:
    """The first moment from `since` on at which the query has its result."""
    model, arguments = MODELS[query.object], (CallContext((0, 0), None), *query.arguments)
    for moment, state in replay.states_since(query.object, since):
        if untimed(query.method, model.step(state, query.method, arguments)[1]) == query.result:
            return moment
    return None
