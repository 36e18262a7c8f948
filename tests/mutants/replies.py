"""Bugs that violate the rules for requests, replies and starts that join an open run."""

import sys

import pytest

from paxos_ray.durable.runtime.activations import Activations
from paxos_ray.machines.actors.runs.open_requests import OpenRequests
from paxos_ray.machines.actors.runs.records import RunJoins
from paxos_ray.machines.actors.store import ActorStore
from tests.core.harness import plant
from tests.mutants.mutant import mutant
from tests.mutants.starts import starts
from tests.simulator.workloads.joining_caller import ONE_RUN, SAME_RUN
from tests.simulator.workloads.request_ledger import ANSWERED, COMMITTED_REPLY, WOKEN
from tests.simulator.workloads.request_schedule import RequestSchedule
from tests.simulator.workloads.workflow_ledger import ACCOUNTED, LEFT, SIGNALS


def requests(seed: int) -> str | None:
    """Run the seed's schedule with joins and requests."""
    return RequestSchedule(seed).run().failure


@mutant(SIGNALS, ACCOUNTED, run=requests)
def repeated_request_delivered(patch: pytest.MonkeyPatch) -> None:
    """An unanswered request is delivered again if it is repeated after its key expired."""
    find = OpenRequests.find

    def find_except_when_asking(open_requests: OpenRequests, key: str) -> object:
        is_asking = sys._getframe(1).f_code.co_name == "ask_run"
        return None if is_asking else find(open_requests, key)

    patch.setattr(OpenRequests, "find", find_except_when_asking)


@mutant(ACCOUNTED, run=requests)
def unread_request_not_carried_over(patch: pytest.MonkeyPatch) -> None:
    """A run that continues as new loses its first unread request."""
    rule = "for signal in execution.inbox.unread():"
    plant(
        patch, Activations, "_continued", rule, "for signal in list(execution.inbox.unread())[1:]:"
    )


@mutant(COMMITTED_REPLY, ANSWERED, run=requests)
def reply_of_a_rejected_commit_stored(patch: pytest.MonkeyPatch) -> None:
    """One committed reply: the store accepts the replies of a host that lost its slot."""
    rule = "if run.slot in accepted:"
    bug = """if run.slot not in accepted and (record := self._runs.get(run.key, run.id)):
            self._runs.open_requests(record).answer(context, run.replies)
        if run.slot in accepted:"""
    plant(patch, ActorStore, "_commit", rule, bug)


@mutant(ANSWERED, run=requests)
def read_request_left_open(patch: pytest.MonkeyPatch) -> None:
    """A request that was read but not answered keeps waiting after `continue_as_new`."""
    plant(patch, Activations, "_with_unread", "and execution.inbox.unanswered", "and False")


@mutant(WOKEN, run=requests)
def reply_not_announced(patch: pytest.MonkeyPatch) -> None:
    """The store publishes no event for a reply."""
    plant(patch, OpenRequests, "answer", "context.publish(tuple(event), RUN_RESULT)", "pass")


@mutant(LEFT, ANSWERED, run=requests)
def open_requests_outlive_their_run(patch: pytest.MonkeyPatch) -> None:
    """Unanswered requests stay open after their run completes."""
    patch.setattr(OpenRequests, "clear", lambda _: None)


@mutant(ONE_RUN, run=requests)
def queued_run_not_joined(patch: pytest.MonkeyPatch) -> None:
    """A start joins a run only once a host has started it."""
    plant(patch, RunJoins, "open_runs", "while before:", "while False:")


@mutant(ONE_RUN, run=requests)
def cancelled_run_joined(patch: pytest.MonkeyPatch) -> None:
    """A start joins a run whose cancellation is in flight."""
    patch.setattr(RunJoins, "has_cancellation", lambda *_: False)


@mutant(ONE_RUN, run=starts)
def started_run_joined(patch: pytest.MonkeyPatch) -> None:
    """A start that may join only a queued run joins one that has started."""
    patch.setattr(RunJoins, "has_started", lambda *_: False)


@mutant(ONE_RUN, run=starts)
def run_joined_ahead_of_a_message(patch: pytest.MonkeyPatch) -> None:
    """A start that may join only a queued run joins one that has a message behind it."""
    patch.setattr(RunJoins, "last_in_line", RunJoins.open_runs)


@mutant(SAME_RUN, run=requests)
def join_without_a_receipt(patch: pytest.MonkeyPatch) -> None:
    """The store forgets which run was joined by a start that specified a run ID."""
    patch.setattr(RunJoins, "_save_receipt", lambda *_: None)
