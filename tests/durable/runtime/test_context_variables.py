"""Context variables, and with them the precision of decimals, belong to one turn, run or attempt.
A thread of the host runs many of these, one after the other."""

import decimal
import sys
from contextvars import ContextVar

import pytest

from paxos_ray import step, workflow
from tests.durable.runs import ignores_unheard_errors
from tests.support.soon import SOON_S

pytestmark = ignores_unheard_errors

USUAL_PRECISION = decimal.DefaultContext.prec


def tenant():
    return sys.modules["tests.durable.outside"].tenant


def settings():
    return tenant().get(), decimal.getcontext().prec


class Account:
    def change(self):
        tenant().set("ann")
        decimal.getcontext().prec = 3

    def read(self):
        return settings()

    async def read_async(self):
        return settings()

    @workflow
    async def read_in_a_run(self):
        return settings()

    @workflow
    async def read_in_a_step(self):
        return await step(settings)


@pytest.mark.parametrize("method", ["read", "read_async", "read_in_a_run", "read_in_a_step"])
def test_a_turn_changes_nothing_for_others(island, monkeypatch, method):
    variable = ContextVar("tenant", default="nobody")
    monkeypatch.setattr("tests.durable.outside.tenant", variable, raising=False)
    accounts = island.actors("accounts", Account, hosts=1)
    for key in range(10):  # the host may have several threads
        accounts[key].change()
        assert getattr(accounts["other"], method)() == ("nobody", USUAL_PRECISION)


def test_an_attempt_has_the_precision_of_its_method_and_cannot_change_that(start):
    """A replay skips the step, so the method would compute something else."""
    run = start("""
        import decimal
        def lower():
            found = decimal.getcontext().prec
            decimal.getcontext().prec = 3
            if context().attempt == 1: raise Declined
            return found
        decimal.getcontext().prec = 10
        in_step = await step.options(attempts=2, pause_s=0)(lower)
        return {"step": in_step, "method": decimal.getcontext().prec}
    """)
    assert run.result(SOON_S) == {"step": 10, "method": 10}
