"""Runs a program with a fault at each of its points, and compares it with an undisturbed run.

The compared state is that of every object and actor that the program used, including the results
that its methods and workflows received. Handlers only see the transient error if there is a retry,
so these rules say what they may change:

* A gauge must end at zero, as in the undisturbed run.
* A compensation must net to the undisturbed state, unless `ALLOWED_ERRORS` applies.
* A count of errors must be at least 1 if its handler ran, and at most the number of times it ran.
"""

from collections.abc import Callable, Iterable, Iterator
from typing import NamedTuple

from tests.durable.reruns.interpreter import DETACHED, GROUPS
from tests.durable.reruns.programs import Statement, outline
from tests.durable.reruns.stages import Outcome, Stage
from tests.durable.reruns.trials import CRASH, RETRY, Fault, Trial


def _step_refunded(trial: Trial) -> bool:
    return ("step",) in trial.notes("refund")


def _method_died_after_refund(trial: Trial) -> bool:
    return ("method",) in trial.notes("refund") and trial.faults[-1].kind == CRASH


ALLOWED_ERRORS: list[tuple[str, Callable[[Trial], bool]]] = [
    ("IdempotencyConflict", _step_refunded),
    ("IdempotencyConflict", _method_died_after_refund),
]
"""The errors that may end a program, each with the pattern for which the manual lists it."""


class Point(NamedTuple):
    name: str
    victim: str  # the group whose host runs this code, or `DETACHED`
    can_raise: bool


def check(stage: Stage, program: Statement) -> int:
    """Raise `AssertionError` if a fault changes the outcome. Return the number of trials."""
    (expected,) = stage.play(program, [()])
    count = 0
    for outcome in _outcomes(stage, program, expected):
        count += 1
        if differences := list(_differences(expected, outcome)):
            faults = ", then ".join(map(str, outcome.trial.faults)) or "no fault"
            lines = [f"wrong outcome with {faults}:", *differences, outline(program), repr(program)]
            raise AssertionError("\n".join(lines))
    return count


def _outcomes(stage: Stage, program: Statement, expected: Outcome) -> Iterator[Outcome]:
    yield expected
    points = _points(expected)
    retries = [(Fault(RETRY, point.name),) for point in points if point.can_raise]
    retried = stage.play(program, retries + [plan * 3 for plan in retries[-1:]])
    yield from retried

    crashes = {(Fault(CRASH, point.name),): point.victim for point in points}
    # A crash can also come after a handler's write, before the host has recorded the error.
    for outcome in retried[: len(retries)]:
        for point in _handlers_reached(outcome):
            crashes[*outcome.trial.faults, Fault(CRASH, point.name)] = point.victim
    for victim in (*GROUPS, DETACHED):
        if plans := [plan for plan in crashes if crashes[plan] == victim]:
            yield from stage.play(program, plans, victim)


def _points(outcome: Outcome) -> list[Point]:
    return sorted({Point(*note) for note in outcome.trial.notes("point")})


def _handlers_reached(outcome: Outcome) -> Iterable[Point]:
    return [each for each in _points(outcome) if each.name.endswith(("refunded", "counted"))]


def _differences(expected: Outcome, outcome: Outcome) -> Iterator[str]:
    trial = outcome.trial
    if trial.faults and len(trial.pending_faults()) == len(trial.faults):
        yield "no fault struck"
    for failure in outcome.failures:
        if not any(failure.type == name and applies(trial) for name, applies in ALLOWED_ERRORS):
            yield f"it ended with {failure.text}"
    if outcome.failures:
        return
    for target, scope in sorted(expected.state.keys() | outcome.state.keys()):
        value = outcome.state.get((target, scope), "unused")
        allowed = [expected.state.get((target, scope), "unused")]
        if target == "errors" and (seen := trial.notes("error").count((scope,))):
            allowed = list(range(1, seen + 1))
        elif target == "bookings":  # an undo can overtake a booking without any fault
            allowed = [{}]
        if value not in allowed:
            yield f"{target} {scope} is {value!r} instead of {' or '.join(map(repr, allowed))}"
