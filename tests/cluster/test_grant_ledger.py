"""The audit of the grant drill reports each kind of violation, unless a fault explains it."""

from math import inf
from typing import Any

import pytest

from tests.cluster.grant_ledger import OUTLIVES_S, RECOVERY_S, Attempt, Audit, Fault, Harm

LOSS = "a healthy process lost its grant or its request"
OVERLAP = "holders overlapped"
FENCED = "the fence rejected a healthy holder"
TOKEN = "a token did not rise"


def holding(pid: int, entered: float, left: float, **fields: Any) -> Attempt:
    usual = {"token": pid, "capacity": 1, "is_kept_alive": False, "has_callback": False, "asked": 0}
    return Attempt(str(pid), pid, "x", entered=entered, left=left, **usual | fields)


def found(attempts: list[Attempt], *faults: Fault) -> set[str]:
    violations = Audit(attempts, list(faults), ended=100).violations()
    return {violation.partition(":")[0] for violation in violations}


def test_a_loss_is_excused_only_by_the_holder_s_own_recent_fault() -> None:
    lost = [holding(1, 20, 30, lost=30)]
    assert found(lost) == {LOSS}
    assert found(lost, Fault(2, Harm.PAUSED, 21, 29)) == {LOSS}
    assert found(lost, Fault(1, Harm.PAUSED, 31, 40)) == {LOSS}
    assert found(lost, Fault(1, Harm.PAUSED, 1, 19 - RECOVERY_S)) == {LOSS}
    assert not found(lost, Fault(1, Harm.PAUSED, 21, 29))


def test_only_a_paused_holder_may_be_overtaken() -> None:
    both = [holding(1, 10, 30), holding(2, 20, 21)]
    assert found(both) == {OVERLAP, FENCED}
    assert not found(both, Fault(1, Harm.PAUSED, 11, 29))


@pytest.mark.parametrize(("capacity", "expected"), [(2, {OVERLAP}), (3, set())])
def test_permits_are_counted(capacity: int, expected: set[str]) -> None:
    assert found([holding(pid, pid, 10, capacity=capacity) for pid in (1, 2, 3)]) == expected


@pytest.mark.parametrize("has_callback", [False, True])
def test_a_callback_must_stop_a_holder_that_is_cut_off(has_callback: bool) -> None:
    both = [holding(1, 10, 30, has_callback=has_callback), holding(2, 20, 21)]
    assert bool(found(both, Fault(1, Harm.CUT_OFF, 11, 40))) == has_callback


@pytest.mark.parametrize("is_kept_alive", [False, True])
def test_work_under_a_kept_lease_outlives_its_holder(is_kept_alive: bool) -> None:
    both = [holding(1, 10, inf, is_kept_alive=is_kept_alive), holding(2, 10 + OUTLIVES_S, 50)]
    assert bool(found(both, Fault(1, Harm.KILLED, 11, inf))) == is_kept_alive


@pytest.mark.parametrize("token", [4, 5])
def test_no_fault_excuses_an_old_token(token: int) -> None:
    both = [holding(1, 10, 11, token=5), holding(2, 20, 21, asked=12, token=token)]
    assert found(both, Fault(2, Harm.PAUSED, 0, 50)) == {TOKEN}
