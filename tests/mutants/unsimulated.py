"""Bugs that no simulator workload detects, each with an ordinary test that does.

This module is also a pytest plugin. To see how a test fails:

    python -m pytest -p tests.mutants.unsimulated --plant NAME TEST
"""

import inspect
from typing import Any, NamedTuple

import pytest

from paxos_ray.coordinator.coordinator_watch import CoordinatorWatch
from paxos_ray.coordinator.relaying.broken_links import BrokenLinks
from paxos_ray.durable.context import ActorContext
from paxos_ray.durable.runtime.steps import callee_waits
from paxos_ray.durable.workflow_contexts.call_targets import NumberedCall
from paxos_ray.durable.workflow_contexts.step_calls import StepCalls
from paxos_ray.durable.workflows.attempts.undo_steps import UndoSteps
from paxos_ray.durable.workflows.client.going_back import RewindPlan
from paxos_ray.handles.grants import GrantCall
from paxos_ray.handles.methods import Method
from paxos_ray.machines.standard.rate_limiter import RateLimiter
from paxos_ray.transport import process_exits
from tests.core.harness import plant


class Bug(NamedTuple):
    """Replaces `rule` with `mistake` in the source of a function. `test` is relative to `tests`."""

    owner: Any
    function: str
    rule: str
    mistake: str
    test: str


_GRANTS = "handles/test_grants.py::test_a_holder_is_still_told_after_"
_EXITS = "transport/test_process_exits.py::"
_FIRST_RERUNS = "durable/reruns/test_reruns.py::test_on_a_test_island"
_RERUNS = "durable/reruns/test_reruns.py::test_a_larger_sample"

BUGS = {
    "resize_cancels_a_waiter_that_fits": Bug(
        RateLimiter,
        "resize",
        "amount > rates",
        "amount >= rates",
        "machines/standard/test_rate_limiter.py::test_resizing_keeps_a_waiter_that_exactly_fits",
    ),
    "failed_release_silences_on_lost": Bug(
        GrantCall,
        "abandon",
        "grant.is_releasing = False",
        "pass",
        f"{_GRANTS}a_failed_release[lock]",
    ),
    "rejected_release_silences_on_lost": Bug(
        Method,
        "_send",
        "call.abandon()",
        "pass",
        f"{_GRANTS}a_release_that_was_never_sent[rejected-lock]",
    ),
    "cancelled_release_silences_on_lost": Bug(
        Method,
        "_send_async",
        "call.abandon()",
        "pass",
        f"{_GRANTS}a_release_that_was_never_sent[cancelled-lock]",
    ),
    "deputy_ignores_a_briefing_during_its_probe": Bug(
        CoordinatorWatch,
        "await_loss",
        "is_lost and not self._heard.is_set()",
        "is_lost",
        "coordinator/test_coordinator_watch.py"
        "::test_the_deputy_stays_idle_if_a_briefing_arrives_during_its_probe",
    ),
    "relay_defers_to_one_that_has_stopped": Bug(
        BrokenLinks,
        "on_leader_turn",
        "self.served = {}",
        "pass",
        "coordinator/relaying/test_broken_links.py::test_a_relay_takes_over_once_the_other_stops",
    ),
    "exit_ignores_marked_descendants": Bug(
        process_exits,
        "_scan",
        "tree.mark not in marks",
        "True",
        f"{_EXITS}test_a_descendant_keeps_its_worker_alive[later child]",
    ),
    "exit_ignores_the_process_group": Bug(
        process_exits,
        "_scan",
        "(pid, process.group, process.session)",
        "(pid,)",
        f"{_EXITS}test_a_descendant_keeps_its_worker_alive[earlier orphan]",
    ),
    "exit_is_judged_from_another_container": Bug(
        process_exits,
        "_scan",
        "tree.view == view",
        "True",
        f"{_EXITS}test_a_worker_in_another_container_never_counts_as_exited",
    ),
    "one_scan_proves_an_exit": Bug(
        process_exits,
        "await_exits",
        "all(scans)",
        "any(scans)",
        f"{_EXITS}test_one_scan_that_misses_a_worker_proves_nothing",
    ),
    "method_calls_have_no_keys": Bug(
        ActorContext, "_keys_on", "self._why_closed", "True", f"{_RERUNS}[methods]"
    ),
    "handles_forget_their_step_in_threads": Bug(
        ActorContext, "_lends", "not self._is_over", "False", f"{_RERUNS}[step-threads]"
    ),
    "refused_call_keeps_its_number": Bug(
        NumberedCall,
        "on_sent",
        "self.response = response",
        "pass",
        f"{_FIRST_RERUNS}[step-refusals]",
    ),
    "step_skips_a_charge_that_it_refunded": Bug(
        StepCalls, "_check_calls", "self._undone is not None", "False", f"{_RERUNS}[step-handlers]"
    ),
    "step_skips_its_clear": Bug(
        StepCalls,
        "_prepare_rerun",
        "RepeatedClears(self._held, self.call_id, self._ids)",
        "None",
        f"{_RERUNS}[step-refills]",
    ),
    "undo_overtakes_a_cancelled_child": Bug(
        UndoSteps,
        "add",
        "self.watched.add(_callee_for(function.__self__))",
        "pass",
        f"{_RERUNS}[undos]",
    ),
    "undo_overtakes_a_child_that_timed_out": Bug(
        UndoSteps, "forget", "self.watched.drop(callees.copy())", "pass", f"{_RERUNS}[undos]"
    ),
    "undo_grace_starts_before_its_step": Bug(
        callee_waits,
        "signal_wait_of",
        "max(record.changed_ms, step.called_ms)",
        "record.changed_ms",
        "durable/workflows/attempts/test_undos_behind_signals.py"
        "::test_the_grace_starts_with_the_undo_however_long_the_run_has_waited",
    ),
    "rewind_skips_an_undone_call": Bug(
        RewindPlan, "open_choice", 'if texts else ""', 'if False else ""', f"{_RERUNS}[rewinds]"
    ),
}


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--plant", choices=list(BUGS), required=True, help="the bug to plant")


def pytest_sessionstart(session: pytest.Session) -> None:
    """Plant the bug before the test's file imports the function."""
    bug = BUGS[session.config.getoption("plant")]
    patch = pytest.MonkeyPatch()
    original = getattr(bug.owner, bug.function)
    plant(patch, bug.owner, bug.function, bug.rule, bug.mistake)
    if inspect.ismodule(bug.owner):  # a conftest.py may have imported the function already
        patch.setattr(original, "__code__", getattr(bug.owner, bug.function).__code__)
    if spec := getattr(bug.owner, "changes", {}).get(bug.function):  # calls use its function
        patch.setattr(spec, "function", getattr(bug.owner, bug.function))
