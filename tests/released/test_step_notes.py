"""A step that continues after an upgrade reads the notes of its earlier attempts."""

from pathlib import Path

import pytest

from paxos_ray import IdempotencyConflict
from paxos_ray.durable.workflow_contexts.call_targets import (
    CallId,
    CallTarget,
    DeletedTargets,
    NumberedCall,
    Write,
)
from paxos_ray.durable.workflow_contexts.key_limit import KeyLimit
from paxos_ray.durable.workflow_contexts.refused_calls import RefusedCalls
from paxos_ray.durable.workflow_contexts.step_records import StepRecords
from paxos_ray.durable.workflow_contexts.undone_calls import UndoneCalls
from paxos_ray.machines.standard import roles


class Recorded(StepRecords):
    def keys_on(self, name):
        return (Path(__file__).parent / "step-notes-1" / "notes.txt").read_text().splitlines()


RECORDS = Recorded(None, "orders", "sann", "run", "tag")
CHARGE = Write(CallTarget("shop", "accounts", "sann"), "charge", roles.WRITE)
CHARGE_ID = CallId("c" * 32, "digest", NumberedCall(1))


def test_an_undo_fails_a_rerun():
    calls = UndoneCalls(RECORDS, attempt=2, is_repeat=True)
    calls.add(CHARGE, CHARGE_ID, None)
    with pytest.raises(IdempotencyConflict, match=r"accounts\.refund"):
        calls.check("sell", {}, ())


def test_a_refusal_is_replayed():
    with pytest.raises(ValueError, match="no funds"):
        RefusedCalls(RECORDS, is_repeat=True).replay(CHARGE_ID).result()


def test_calls_without_keys_are_known():
    assert KeyLimit(RECORDS, is_repeat=True).may_be_doubled(CHARGE)


def test_a_deleted_key_is_written_again():
    assert DeletedTargets(RECORDS, is_repeat=True).must_apply((None, (), {}), CHARGE, CHARGE_ID.id)
