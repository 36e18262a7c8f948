"""Checks that object calls took effect between their invocation and their return.

This is linearizability. No search is needed because the log provides the order, and `exactly_once`
has already checked the results of all changes against it.
"""

from collections.abc import Iterable

from paxos_ray.simulation.histories.history import Operation
from tests.simulator.workloads.models import MODELS, CallContext
from tests.simulator.workloads.random_calls import untimed
from tests.simulator.workloads.reference_replay import ReferenceReplay


def find_misplaced_call(
    calls: Iterable[tuple[Operation, int | None]], replay: ReferenceReplay
) -> str | None:
    """Describe a call that took effect too early or too late, or return None.

    `calls` pairs each change with its moment (see `ReferenceReplay`), and each query with None. A
    query may see any state at least as recent as the latest one that an earlier response revealed.
    """
    events = {}
    for operation, moment in calls:
        events[operation.invoked] = operation, moment, False
        if operation.returned is not None:
            events[operation.returned] = operation, moment, True
    shown = 0  # the latest moment that a response has revealed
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
    """Return the first moment at or after `since` that matches the query's result."""
    model, arguments = MODELS[query.object], (CallContext((0, 0), None), *query.arguments)
    for moment, state in replay.states_since(query.object, since):
        if untimed(query.method, model.step(state, query.method, arguments)[1]) == query.result:
            return moment
    return None
