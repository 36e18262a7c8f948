"""Context variables, and with them the precision of decimals, belong to one turn, run or attempt.
A thread of the host runs many of these, one after the other."""

import decimal
import sys
from contextvars import ContextVar

import pytest

from paxos_ray import InvalidClass, hosted, step, transient, workflow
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


def change_decimals(setting):
    context = decimal.getcontext()
    if setting == "rounding":
        context.rounding = decimal.ROUND_HALF_UP
    elif setting == "traps":
        context.traps[decimal.Inexact] = True
    elif setting == "context":
        decimal.setcontext(decimal.Context(prec=3))
    else:  # sets only flags
        with decimal.localcontext(prec=3):
            decimal.Decimal(1) / 3
        decimal.Decimal(1) / 3


class Till:
    def __init__(self, setting):
        change_decimals(setting)

    def precision(self):
        return decimal.getcontext().prec


class AsyncTill(Till):
    async def __init__(self, setting):
        change_decimals(setting)


@hosted(shared_loop=True)
class SharedTill(AsyncTill):
    pass


@pytest.mark.parametrize("cls", [Till, AsyncTill, SharedTill])
def test_a_constructor_must_restore_the_decimal_context(island, cls):
    tills = island.actors("tills", cls, auto_create=False)
    for setting in ("rounding", "traps", "context"):
        with pytest.raises(InvalidClass, match=r"constructor of .*Till.*localcontext"):
            tills.create(1, setting)
    assert tills.create(1, "nothing").precision() == USUAL_PRECISION


def test_a_hook_can_set_the_decimal_context_for_constructors_and_methods(island):
    @hosted(around=lambda: decimal.localcontext(prec=5))
    class HookedTill(Till):
        pass

    till = island.actors("tills", HookedTill, args=["nothing"])[1]
    assert [till.precision(), till.precision()] == [5, 5]


def test_a_method_does_not_see_the_decimal_context_of_a_migration(island):
    def round_prices(till):
        decimal.getcontext().prec = 3

    island.actors("tills", Till, args=["nothing"])[1].precision()
    tills = island.actors("tills", Till, args=["nothing"], migrate=round_prices)
    assert tills[1].precision() == USUAL_PRECISION


def test_a_transient_attribute_must_restore_the_decimal_context(island):
    class Prices:
        @transient
        def rates(self):
            change_decimals("rounding")

        def read(self):
            return self.rates

    with pytest.raises(InvalidClass, match=r"`rates`.*localcontext"):
        island.actors("prices", Prices)[1].read()
