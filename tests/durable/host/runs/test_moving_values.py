"""What the large values of runs mean for the limits of their host."""

import pytest

from paxos_ray.durable.calling import large_values
from tests.durable import outside
from tests.durable.ballast import LARGE, SIZE
from tests.durable.runs import ignores_unheard_errors, reaches
from tests.support.soon import until

pytestmark = ignores_unheard_errors

LIMIT_S = 600


def age_turns(island):
    """Let the running turns be older than their limit."""
    for service in list(island._hosts._services.values()):
        with service._lock:
            turns = service.host.turns
            for turn in turns.scheduler.running:
                turn.began -= 2 * LIMIT_S
                turn.timed_from -= 2 * LIMIT_S
            turns.tick()


@pytest.mark.parametrize("move", ["fetch", "send"])
def test_moving_a_value_does_not_count_toward_the_turn_timeout(island, start, monkeypatch, move):
    def slowly(*args, work=getattr(large_values, move)):  # noqa: B008
        age_turns(island)
        return work(*args)

    monkeypatch.setattr(large_values, move, slowly)
    body = f"return [x, await step(bytes, {SIZE}), await context().receive('go')]"
    run = start(body, LARGE, turn_timeout_s=LIMIT_S)
    reaches(run, "waiting")
    island.kill_hosts()
    run.signal("go", LARGE)
    reaches(run, "completed")


def test_a_method_that_hangs_after_a_large_value_is_still_cancelled(island, start):
    body = "from tests.durable import outside; outside.hold('method')"
    run = start(body, LARGE, turn_timeout_s=LIMIT_S)
    outside.wait("method")
    age_turns(island)
    assert "turn_timeout_s" in reaches(run, "paused").error


@pytest.mark.parametrize("source", ["x", f"await step(bytes, {SIZE})", "await receive('data')"])
def test_waiting_runs_with_large_values_leave_a_full_cache(island, deploy, source):
    body = f"receive = context().receive; kept = {source}; await receive('go')"
    orders = deploy(body, cache_bytes=SIZE)
    for key in range(5):
        run = orders[key].place.start(LARGE if source == "x" else None)
        if "data" in source:
            run.signal("data", LARGE)
        until(lambda run=run: "'go'" in (run.status().waits_for or ""))
    (service,) = island._hosts._services.values()
    until(lambda: len(service.host.turns.cache._actors) < 5)
