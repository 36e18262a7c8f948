"""`retry_on` chooses the errors after which a step gets another attempt."""

import pytest

import paxos_ray
from tests.durable import outside
from tests.durable.runs import ignores_unheard_errors
from tests.support.soon import SOON_S

pytestmark = ignores_unheard_errors

FAILING = """
    {kind} fail(): raise {error}
    try:
        await step.options(attempts=3, pause_s=0, retry_on={retry_on})(fail)
    except Exception as error:
        return type(error).__name__
"""


@pytest.mark.parametrize("kind", ["def", "async def"])
def test_only_the_chosen_errors_are_retried(deploy, kind):
    cases = [
        ("ConnectionError", "ConnectionResetError()", 3),
        ("ConnectionError", "Declined()", 1),
        ("(KeyError, Declined)", "Declined()", 3),
        ("lambda error: error.args[0] == 503", "Declined(503)", 3),
        ("lambda error: error.args[0] == 503", "Declined(404)", 1),
        ("Exception", "paxos_ray.DoNotRetry()", 1),
        ("Declined", "ExceptionGroup('', [Declined(), ExceptionGroup('', [Declined()])])", 3),
        ("Declined", "ExceptionGroup('', [Declined(), KeyError()])", 1),
        ("ExceptionGroup", "ExceptionGroup('', [KeyError()])", 3),
        ("lambda error: error.args[0] == 503", "ExceptionGroup('', [Declined(503)])", 3),
    ]
    bodies = [FAILING.format(kind=kind, error=error, retry_on=on) for on, error, _ in cases]
    orders = deploy("".join(f"\nif x == {n}:{body}" for n, body in enumerate(bodies)))
    for number, (retry_on, error, attempts) in enumerate(cases):
        run = orders["a"].place.start(number)
        assert f"{run.result(SOON_S)}(" in error
        assert len(run.steps()[0].attempts) == attempts, (retry_on, error)


def test_a_predicate_that_raises_stops_the_attempts_with_the_steps_error(start):
    run = start(FAILING.format(kind="def", error="Declined()", retry_on="lambda e: e.status"))
    assert run.result(SOON_S) == "Declined"
    (attempt,) = run.steps()[0].attempts
    assert "retry_on has raised AttributeError" in attempt.error


@pytest.mark.parametrize(
    ("retry_on", "attempts"),
    [("Declined", 1), ("paxos_ray.TimedOut", 2), ("lambda e: False", 1), ("ask_the_island", 2)],
)
def test_a_timeout_is_chosen_like_any_error(island, start, retry_on, attempts):
    run = start(f"""
        def ask_the_island(error):  # this could not return under the host's lock
            from tests.durable import outside
            return outside.lives[0]["other"].read(timeout_s=10) == []
        try:
            limited = step.options(attempts=2, pause_s=0, timeout_s=0.01, retry_on={retry_on})
            await context().receive("go")
            await limited(hang, "slow")
        except paxos_ray.TimedOut:
            return "timed out"
    """)
    outside.lives.append(island.actors("orders"))
    run.signal("go")
    assert run.result(SOON_S) == "timed out"
    assert len(run.steps()[0].attempts) == attempts


def test_bad_choices_are_rejected():
    async def later(_error):
        return True

    for choice in ("KeyError", KeyError(), [KeyError], (KeyError, 1), int, (callable,), later):
        with pytest.raises(paxos_ray.InvalidArgument, match="retry_on"):
            paxos_ray.step.options(retry_on=choice)
