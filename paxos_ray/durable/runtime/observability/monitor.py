"""Describes what a host is doing. See `HostActivity`."""

import heapq
from collections.abc import Iterable, Iterator
from math import inf
from pathlib import PurePath
from types import FrameType
from typing import TYPE_CHECKING

from paxos_ray.durable import activity
from paxos_ray.durable.activity import LISTED_TURNS, HostActivity, MethodStats, RunningTurn
from paxos_ray.durable.host.slots import Actor, Turn
from paxos_ray.durable.workflows.steps import Attempt
from paxos_ray.machines.actors.schema.keys import decode_key
from paxos_ray.machines.user_code.user_modules import is_user_module
from paxos_ray.system.frames import frames_of

if TYPE_CHECKING:  # a detached step's process imports this module but needs no host
    from paxos_ray.durable.host.host import Host


def activity_of(host: Host, package: str, key: str | None, stall: str = "") -> HostActivity:
    """Return a report of a host's activity.

    Args:
        host: The host to describe.
        package: The package that contains the actor class.
        key: An encoded actor key. If given, only that actor's turns are listed.
        stall: Describes a stall that the host cannot detect by itself.
    """
    turns = host.turns
    scheduler = host.turns.scheduler
    chosen = (t for t in scheduler.running if key in (None, t.actor.key))
    # List the turns that are blocking others first, starting with the oldest.
    listed = heapq.nsmallest(LISTED_TURNS, chosen, key=lambda t: (not t.actor.queue, t.began))
    described = tuple(
        RunningTurn(
            decode_key(turn.actor.key),
            turn.method,
            turns.now - turn.began,
            line_of(turn, package),
            len(turn.actor.queue),
        )
        for turn in listed
    )
    not_begun = scheduler.ready, scheduler.postponed, turns.suspicious.waiting, _left_waiting(host)
    steps = turns.runs.steps.running
    return HostActivity(
        running=len(scheduler.running),
        turns=described,
        ready=sum(map(len, not_begun)),
        abandoned=len(turns.abandoned),
        failing=len(turns.failing),
        methods={
            name: MethodStats(each.turns, each.errors, each.time_s)
            for name, each in turns.totals.items()
            if each.turns
        },
        stall=stall or _stall_of(host),
        is_leaving=host.is_leaving,
    ).with_steps(len(steps), sum(step.is_detached for step in steps))


def _left_waiting(host: Host) -> dict[Actor, float]:
    """See `Handover.waiting`."""
    handovers = host.turns.handovers.values()
    return {actor: since for each in handovers for actor, since in each.waiting.items()}


def _stall_of(host: Host) -> str:
    turns = host.turns
    scheduler = host.turns.scheduler
    long_ago = turns.now - activity.STALL_S
    if host.store.asked_at <= long_ago:
        return f"the island has not responded to a host for {turns.now - host.store.asked_at:.0f} s"
    if scheduler.ready and scheduler.waited_s(turns.now) >= activity.STALL_S:
        old = [turn for turn in scheduler.running if turn.began <= long_ago]
        if 2 * len(old) > len(scheduler.running):
            return (
                f"all of a host's threads are busy, {len(old):,} of them with long turns such as "
                f"{old[0].method}. Add hosts, cancel these turns, or set turn_timeout_s"
            )
    isolated = turns.suspicious.isolated
    to_isolate = len(turns.suspicious.waiting)
    if isolated is not None and to_isolate and isolated.began <= long_ago:
        return (
            f"turns whose hosts died are retried one at a time, with {to_isolate:,} waiting for "
            f"{isolated.method} of {decode_key(isolated.actor.key)!r}. If that turn is hung, "
            "cancel it"
        )
    postponed_since = {turn.actor: turn.began for turn in scheduler.postponed} | _left_waiting(host)
    for actor, since in postponed_since.items():
        slot = actor.slot
        if since <= long_ago and slot in turns.handovers and slot.running:
            first = next(iter(slot.running))
            return (
                f"a slot cannot move to another host until {first.method} of "
                f"{decode_key(first.actor.key)!r} finishes. If that turn is hung, cancel it"
            )
    for actor, since in turns.failing.items():
        if since <= long_ago and actor.paused:
            return (
                f"message {actor.paused[0].method} to {decode_key(actor.key)!r} has been failing "
                f"for {turns.now - since:.0f} s. Inspect that actor to see the error"
            )
    return _stall_by_undo(host) or _stall_by_step(host) or _stall_by_long_step(host)


def _stall_by_undo(host: Host) -> str:
    for undo, earlier in host.turns.runs.steps.stopped.waiting_undos():
        if earlier.is_abandoned:
            return (
                f"undo {undo.method} of run {undo.run_id!r} of {decode_key(undo.actor.key)!r} is "
                f"waiting for a cancelled attempt at {earlier.method}, which has exceeded its "
                "grace_s. If that attempt can no longer take effect, start the undo with "
                "`paxos-ray runs restart-step`"
            )
    for undo, since in host.turns.runs.steps.behind_callees.items():
        if host.turns.now - since >= undo.step.options.grace_s and (callee := undo.awaited_callee):
            return (
                f"undo {undo.method} of run {undo.run_id!r} of {decode_key(undo.actor.key)!r} is "
                f"waiting for {callee}, which an earlier step stopped waiting for. Let that work "
                "finish or cancel it, or start the undo with `paxos-ray runs restart-step`"
            )
    return ""


def _stall_by_step(host: Host) -> str:
    """Describe a stall caused by a step that is blocking a slot handover.

    Even if no turn is waiting for the step, a deployment and the slot's other runs are.
    """
    for slot, handover in host.turns.handovers.items():
        if slot.steps and host.turns.now - handover.began >= activity.STALL_S:
            step = next(iter(slot.steps))
            return (
                f"a slot cannot move to another host until step {step.method} of run "
                f"{step.run_id!r} of {decode_key(step.actor.key)!r} finishes or has run for "
                "drain_s. If the step is hung, use `paxos-ray runs restart-step` or `runs cancel`. "
                "Steps with step.options(detached=True) never delay a move"
            )
    return ""


def _stall_by_long_step(host: Host) -> str:
    long = list(_long_steps(host))
    if not long:
        return ""
    step = min(long, key=lambda each: each.began)
    others = f", along with {len(long) - 1:,} more" if len(long) > 1 else ""
    return (
        f"step {step.method} of run {step.run_id!r} of {decode_key(step.actor.key)!r} is taking "
        f"unusually long{others}: {host.turns.now - step.began:,.0f} s so far. If it is hung, use "
        "`paxos-ray runs restart-step`. If it needs this much time, give it a timeout_s"
    )


def _long_steps(host: Host) -> Iterator[Attempt]:
    """Yield the attempts that are taking unusually long without showing progress.

    Skips attempts with a timeout, which already says how long they may take, and attempts that are
    waiting for a run, which may take weeks.
    """
    times = host.turns.runs.steps.times
    for slot in host.slots.values():
        for step in slot.steps:
            age_s = host.turns.now - step.began
            limit_s = min(step.step.options.timeout_s, step.step.options.silence_s)
            silent_s = host.turns.now - step.last_progress
            if silent_s < activity.STALL_S or step.is_over or limit_s < inf:
                continue
            if times.is_unusual(step.method, age_s) and not _waits_for_actors(step):
                yield step


def _waits_for_actors(step: Attempt) -> bool:
    context = step.context
    return context is not None and bool(context._awaited_actors())  # noqa: SLF001 - internal API


def line_of(turn: Turn, package: str) -> str:
    """Return the line of user code that a turn is executing."""
    task = turn.task
    return line_in(frames_of(turn.thread, task and task.get_coro()), package)


def line_in(frames: Iterable[FrameType], package: str) -> str:
    """Return the line of the first frame that is in user code, which includes `package`."""
    for frame in frames:
        module = str(frame.f_globals.get("__name__"))
        if is_user_module(module) or module.partition(".")[0] == package:
            code = frame.f_code
            return f"{PurePath(code.co_filename).name}:{frame.f_lineno} in {code.co_name}"
    return ""
