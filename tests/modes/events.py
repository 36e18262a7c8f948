"""What happens to a caller, and what the manual then promises.

Each scenario is a generator that takes a `Scene`. It yields an `Act` when something must happen to
the whole island, which `batches` does once for all the cases that share it. In most scenarios, the
caller holds something on one object while the event hits its call to another.
"""

import asyncio
from enum import Enum

from paxos_ray import IslandFull, NoQuorum, ProcessForked, TimedOut
from paxos_ray.wire.settings import SESSION_MS
from tests.modes import commands
from tests.modes.agent import Message
from tests.modes.places import EMBEDDING_PROGRAM, STEP, TEST_ISLAND
from tests.modes.styles import BLOCKING
from tests.support.soon import until

SHORT_TIMEOUT_S = 0.2

PROMPT_S = SESSION_MS / 1000 / 2
"""A session that ends within this time was closed, since it cannot have expired."""

QUIET_S = 0.5
"""How long to check that a call keeps waiting."""


class Act(Enum):
    """The values name methods of `Site`."""

    FREEZE = "freeze"
    STOP = "stop"
    RESUME = "resume"
    FILL = "fill"
    MAKE_SPACE = "make_space"
    CATCH_UP = None  # only lets the other cases get this far, so that their waits overlap


def expect_error(outcome, *types):
    if not isinstance(outcome.error, types):
        expected = " or ".join(each.__name__ for each in types)
        raise AssertionError(f"expected {expected}, not {outcome}") from outcome.error


def expect_timeout(scene, outcome):
    """Coroutines limit the wait for a response with `asyncio.timeout`, which has its own error."""
    has_own_timeout = scene.caller.style == BLOCKING or scene.usage.traits.has_timeout
    expect_error(outcome, TimedOut if has_own_timeout else TimeoutError)


def expect_interruption(scene):
    interruption = KeyboardInterrupt if scene.caller.style == BLOCKING else asyncio.CancelledError
    with scene.symptom() as patience_s:
        outcome = scene.caller.outcome(patience_s)
    expect_error(outcome, interruption)


def time_out_a_wait(scene):
    held, target = scene.enter(), scene.new_target()
    target.start(SHORT_TIMEOUT_S)
    yield Act.CATCH_UP
    outcome = scene.caller.outcome()
    expect_timeout(scene, outcome)
    assert not isinstance(outcome.error, NoQuorum)
    target.expect_abandoned(target.use.is_withdrawn)
    held.leave()


def time_out_a_write(scene):
    """Only a frozen island makes a write slow. The caller then makes another before it thaws."""
    target = scene.enter()
    target.leave()
    yield Act.FREEZE
    for _ in range(2):
        target.start(SHORT_TIMEOUT_S)
        expect_timeout(scene, scene.caller.outcome())
        target.effects += 1
    yield Act.RESUME
    target.expect()
    target.use_once()


def cancel_a_wait(scene):
    held, target = scene.enter(), scene.new_target()
    target.start_waiting()
    scene.caller.cancel()
    yield Act.CATCH_UP
    expect_interruption(scene)
    target.expect_abandoned(target.use.is_withdrawn)
    held.leave()


def cancel_a_write(scene):
    target = scene.enter()
    target.leave()
    yield Act.FREEZE
    target.start_waiting()
    scene.caller.cancel_during_outage()
    expect_interruption(scene)
    yield Act.RESUME
    target.expect_abandoned(is_withdrawn=False)


def fork(scene):
    """The child has its own session or none, and its exit does not touch the parent's."""
    held, target = scene.enter(), scene.new_target()
    target.allow()
    target.start(command=commands.call_in_child)
    yield Act.CATCH_UP
    outcome, error = target.outcome()
    assert error is None, error
    if scene.place.serves_children:
        assert outcome.error is None, outcome.error
        if not target.use.is_held:
            target.accept(outcome)
        target.expect_released(PROMPT_S)
    else:
        expect_error(outcome, ProcessForked)
        target.expect()
    target.use_once()
    held.leave()


def exit_normally(scene):
    """The caller exits while it holds something and, if it is a program, while it also waits."""
    key = _key(scene)
    held, target = scene.enter(key), scene.new_target()
    if waits := scene.place.is_program and target.use.has_waiters:
        target.start(command=commands.call_in_background)
        scene.caller.result()
        target.expect(waiters=1)
    scene.caller.exit()
    if scene.place is not EMBEDDING_PROGRAM:  # whose island is down until it runs again
        held.expect_released(PROMPT_S)
        target.expect(within_s=PROMPT_S)
    scene.caller.retry()
    yield Act.CATCH_UP
    scene.caller.connect()
    held.expect_released(PROMPT_S)
    _repeat(held, key)
    if waits:
        target.expect_abandoned(is_withdrawn=True)


def kill(scene):
    """The caller dies while it holds something and waits, and its retry makes both calls again."""
    key = None if scene.place is STEP else _key(scene)  # a step has automatic keys
    held, target = scene.enter(key), scene.new_target()
    if target.use.can_wait:
        target.start_waiting(key)
    scene.caller.kill()
    scene.caller.retry()
    yield Act.CATCH_UP
    scene.caller.connect()
    within = {} if scene.place.outlives_kill else {"within_s": PROMPT_S}
    held.expect_released(**within)
    if target.use.is_withdrawn:
        target.expect(**within)
    _repeat(held, key)
    target.use_once(key)


def kill_and_let_expire(scene):
    """The same as `kill`, in a batch of its own, so that the sessions expire together."""
    yield from kill(scene)


def _key(scene):
    return "key" if scene.usage.traits.takes_key else None


def _repeat(target, key):
    """Repeat the first call. With a key, it must return the same result and have no effect."""
    if target.use.takes_key:
        target.effects = 0
    target.use_once(key)
    target.use_once()


def restart_the_island(scene):
    """The caller keeps what it holds, and its call is applied once after the restart."""
    held, target = scene.enter(), scene.new_target()
    if target.use.can_wait:
        target.start_waiting()
    yield Act.STOP
    if not target.use.can_wait:
        target.start_waiting()
    yield Act.RESUME
    if scene.caller.has_outcome() and target.use.can_wait:
        outcome = scene.caller.outcome()
    else:
        target.allow()
        outcome = target.outcome()
    # An island on Ray may be known to have no majority while its citizens start.
    if isinstance(outcome.error, NoQuorum) and scene.place.needs_ray and scene.place is not STEP:
        target.expect_abandoned(target.use.is_withdrawn)
    else:
        target.accept(outcome)
        target.leave()
        target.use_once()
    held.leave()


def restart_the_program(scene):
    """The embedding program exits while it holds something, and runs again later."""
    key = _key(scene)
    held = scene.enter(key)
    yield Act.STOP
    yield Act.RESUME
    held.expect_released(PROMPT_S)
    _repeat(held, key)


def fill_the_island(scene):
    """A call that adds data is rejected, or waits if a step makes it. The others work."""
    held, target = scene.enter(), scene.new_target()
    target.allow()
    # A step's automatic key takes space too.
    waits = scene.place is STEP and target.use.takes_key
    yield Act.FILL
    target.start()
    if waits:
        scene.caller.await_blocked()
        assert not scene.caller.has_outcome(QUIET_S), scene.caller.outcome()
        target.expect()
    else:
        outcome = target.outcome()
        if target.use.grows:
            with scene.symptom():
                expect_error(outcome, IslandFull)
            target.expect()
        else:
            target.accept(outcome)
            target.leave()
        held.leave()
    yield Act.MAKE_SPACE
    if waits:
        target.accept(target.outcome())
        target.leave()
        held.leave()
    target.use_once()


def freeze_the_island(scene):
    """A call that could proceed gets no response in time. The caller keeps what it holds."""
    held, target = scene.enter(), scene.new_target()
    target.allow()
    yield Act.FREEZE
    knows_of_outage = scene.place is TEST_ISLAND  # so its calls fail even without a timeout
    target.start(None if knows_of_outage else SHORT_TIMEOUT_S)
    yield Act.CATCH_UP
    outcome = scene.caller.outcome()
    if knows_of_outage:
        expect_error(outcome, NoQuorum)
    else:
        expect_timeout(scene, outcome)
    yield Act.RESUME
    target.expect_abandoned(target.use.is_withdrawn_unanswered)
    held.leave()


def block_the_loop(scene):
    yield from _be_late(scene, Message.BLOCK_LOOP)


def fill_the_backlog(scene):
    yield from _be_late(scene, Message.FILL_BACKLOG)


def _be_late(scene, how):
    """The caller is granted what it waits for while it cannot react, and loses nothing."""
    held, target = scene.enter(), scene.new_target()
    target.start_waiting()
    with scene.caller.delayed(how):
        target.allow()
        until(lambda: not target.use.waiters(target.handle))
        yield Act.CATCH_UP
        if target.use.is_kept and scene.place is not TEST_ISLAND:  # where time stands still
            held.expect_renewal()
            target.expect_renewal()
    target.accept(target.outcome())
    target.leave()
    held.leave()


TIMEOUT, CANCELLATION, FORK, EXIT, KILL, RESTART, FULL, FROZEN = EVENTS = (
    *("timeout", "cancellation", "fork", "exit"),
    *("kill", "restart", "full", "frozen"),
)

BLOCKED, BACKLOG = DELAYS = "blocked", "backlog"
"""The events that make a caller late. They concern only the usages in `uses.timed_usages`."""


def scenario_for(usage, place, event):
    can_wait = usage.traits.can_wait
    return {
        TIMEOUT: time_out_a_wait if can_wait else time_out_a_write,
        CANCELLATION: cancel_a_wait if can_wait else cancel_a_write,
        FORK: fork,
        EXIT: exit_normally,
        KILL: kill_and_let_expire if place.outlives_kill else kill,
        RESTART: restart_the_program if place is EMBEDDING_PROGRAM else restart_the_island,
        FULL: fill_the_island,
        FROZEN: freeze_the_island,
        BLOCKED: block_the_loop,
        BACKLOG: fill_the_backlog,
    }[event]
