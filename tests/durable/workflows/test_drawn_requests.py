"""A few seeds of `drawn_requests`, and bugs that it must find."""

import pytest

from paxos_ray.durable.workflows.activation.effects import Effects
from paxos_ray.durable.workflows.client.asking import Asking
from paxos_ray.machines.actors.runs.records import RunJoins
from tests.core.harness import plant
from tests.durable import drawn_requests
from tests.mutants import replies

pytestmark = pytest.mark.slow


def a_step_asks_without_a_key(patch):
    plant(patch, Asking, "encoded_reply", "(step := calling_step()) is not None", "False")
    patch.setattr("paxos_ray.durable.workflows.client.asking.warn_of_repeat", lambda *_: None)


def a_reply_survives_its_lost_commit(patch):
    add_reply = Effects.add_reply
    first_replies = {}

    def add_first_reply(effects, request_id, reply):
        add_reply(effects, request_id, first_replies.setdefault(request_id, reply))

    patch.setattr(Effects, "add_reply", add_first_reply)


def an_active_run_is_not_joined(patch):
    plant(patch, RunJoins, "open_runs", "active.method == method", "False")


BUGS = [
    (a_step_asks_without_a_key, "delivered twice", 0),
    (a_reply_survives_its_lost_commit, "an uncommitted reply", 0),
    (an_active_run_is_not_joined, "joins gave several runs", 0),
    (replies.unread_request_not_carried_over.plant, "skipped or reordered", 1),
    (replies.read_request_left_open.plant, "a wrong error", 1),
    (replies.join_without_a_receipt.plant, "a repeated join", 0),
]


@pytest.mark.parametrize("seed", range(4))
def test_requests_and_joins_survive_random_faults(seed):
    drawn_requests.check(seed)


def failure_of(seed):
    try:
        drawn_requests.check(seed)
    except AssertionError as error:
        return str(error)
    return ""


@pytest.mark.parametrize(("plant_bug", "finding", "first_seed"), BUGS)
def test_a_planted_bug_is_found(monkeypatch, plant_bug, finding, first_seed):
    """The first seed finds it, unless the threads run in an unusual order."""
    plant_bug(monkeypatch)
    assert any(finding in failure_of(seed) for seed in range(first_seed, first_seed + 50))
