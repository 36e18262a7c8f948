"""A step that deletes an actor or a map key does not skip the calls that create it."""

import pytest

from paxos_ray import IdempotencyConflict, context
from tests.durable.runs import ignores_unheard_errors
from tests.durable.workflows.attempts.rerun_steps import Declined, account, fail_once, hold_once
from tests.support.soon import SOON_S

pytestmark = ignores_unheard_errors


def rebuild(end):
    context().island.actors("accounts").delete("ann")
    account().deposit(5)
    end()


def test_a_deleted_actor_is_rebuilt(steps):
    steps.killed(rebuild, hold_once).result(SOON_S)
    assert steps.account.balance() == 5


def open_or_delete():
    account().deposit(5)
    try:
        fail_once()
    except Declined:
        context().island.actors("accounts").delete("ann")
        raise


def test_deleting_an_actor_counts_as_an_undo(host_steps):
    with pytest.raises(IdempotencyConflict):
        host_steps.run(open_or_delete)


def use_scratch_key(kind):
    scratch = getattr(context().island, kind)("scratch")
    scratch.put("k", 5)
    value = scratch.get("k")
    scratch.delete("k")
    fail_once()
    return value, scratch.get("k")


@pytest.mark.parametrize("kind", ["map", "large_map"])
def test_a_deleted_key_is_written_again(host_steps, kind):
    assert host_steps.run(use_scratch_key, kind) == (5, None)


def claim():
    claims = context().island.map("claims")
    claims.increment("count")
    claims.put_if_absent("job", "me")
    context().island.set("started").add(("job", 1))
    try:
        fail_once()
    except Declined:
        claims.delete("job")
        context().island.set("started").remove(("job", 1))
        raise


def test_a_released_claim_is_made_again(host_steps):
    host_steps.run(claim)
    claims = host_steps.island.map("claims")
    assert (claims.get("job"), claims.get("count")) == ("me", 1)
    assert host_steps.island.set("started").size() == 1
