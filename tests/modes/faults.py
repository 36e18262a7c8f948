"""The cells that fail because of a known fault, and the cells that must run in any case.

The former are strict expected failures. When you fix a fault, delete its entry in `KNOWN_FAULTS`,
and keep its cell in `required_cells`.
"""

import time

import paxos_ray
from paxos_ray import NoQuorum
from tests.modes import commands
from tests.modes.events import CANCELLATION, FROZEN, FULL, KILL, RESTART, Act, expect_error
from tests.modes.places import EMBEDDING_PROGRAM, FOLDER_CLIENT, GATEWAY_TASK, STEP, TEST_ISLAND
from tests.modes.styles import BLOCKING, COROUTINE
from tests.modes.table import Cell
from tests.modes.uses import LimiterNewKey, Usage, all_usages, timed_usages

REFILL_PERIOD_S = 15
"""Much longer than a program needs to stop and start, during which log time passes."""

OUTAGE_TIMEOUT_S = 0.5


def refill(scene):
    """A limiter's period elapses while its island is down."""
    target = scene.new_target()
    target.handle.resize(2, REFILL_PERIOD_S)
    target.start()
    target.accept(target.outcome())
    yield Act.STOP
    time.sleep(1.02 * REFILL_PERIOD_S + 0.01)  # see "When a period begins" in `RateLimiter`
    yield Act.RESUME
    target.start(timeout_s=0)
    outcome = scene.caller.outcome()
    with scene.symptom():
        assert not isinstance(outcome.error, paxos_ray.TimedOut), outcome
    assert outcome.error is None, outcome


def outage_timeout(scene):
    """`attach(timeout_s=…)` limits how long a call waits for a worker that does not respond."""
    site = scene.site
    scene.caller.run(commands.limit_outages, site.name, site.storage, OUTAGE_TIMEOUT_S)
    target = scene.enter()
    target.leave()
    yield Act.FREEZE
    target.start()
    with scene.symptom() as patience_s:
        outcome = scene.caller.outcome(patience_s)
    expect_error(outcome, NoQuorum)
    yield Act.RESUME
    target.expect_abandoned(is_withdrawn=False)


def required_cells():
    usages = {str(usage): usage for usage in all_usages() + timed_usages()}
    lock, limiter = usages["lock.acquire"], usages["rate_limiter.acquire"]
    new_key = Usage("rate_limiter", "acquire_new_key", LimiterNewKey)
    keyed_waits = [each for each in all_usages() if each.traits.can_wait and each.traits.takes_key]
    return [
        # No script makes these calls, so only these cells check their automatic keys.
        *(Cell(usage, STEP, BLOCKING, KILL) for usage in keyed_waits),
        Cell(lock, GATEWAY_TASK, BLOCKING, CANCELLATION),
        Cell(limiter, EMBEDDING_PROGRAM, BLOCKING, RESTART, refill),
        Cell(usages["lock.held_kept"], EMBEDDING_PROGRAM, BLOCKING, KILL),
        Cell(usages["election.leading_kept"], FOLDER_CLIENT, BLOCKING, RESTART),
        Cell(usages["queue.taking_kept"], FOLDER_CLIENT, COROUTINE, CANCELLATION),
        Cell(new_key, TEST_ISLAND, COROUTINE, FULL),
        Cell(usages["counter.increment"], FOLDER_CLIENT, BLOCKING, FROZEN, outage_timeout),
    ]


KNOWN_FAULTS = {}
"""The faults, each with the condition for the cells that it breaks."""


def fault_of(cell):
    return next((fault for fault, breaks in KNOWN_FAULTS.items() if breaks(cell)), None)
