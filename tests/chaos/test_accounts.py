"""The checks of the transfers pass for correct accounts, and find each kind of damage."""

from typing import Any

import pytest

from paxos_ray import testing
from paxos_ray.chaos import accounts
from paxos_ray.chaos.accounts import (
    OPENING_BALANCE,
    Account,
    Booking,
    Statement,
    Teller,
    check,
    exact_total,
    read_at_rest,
    transfers_once,
)
from paxos_ray.chaos.random_calls import Transfer
from paxos_ray.retry import Deadline

BOOKING: Booking = ("t", 0, 1, 5, (7, 8))
RERUN: Booking = ("t", 0, 1, 5, (9, 9))
UNKNOWN = Transfer("t", 0, 1, 5, began=0)
ACKNOWLEDGED, FAILED = UNKNOWN._replace(receipt=(7, 8)), UNKNOWN._replace(failed=True)
NONE_ACKNOWLEDGED = "no transfer was acknowledged"


def booked(debits: list[Booking], credits: list[Booking]) -> list[Statement]:
    return [
        Statement(OPENING_BALANCE - 5 * len(debits), debits, []),
        Statement(OPENING_BALANCE + 5 * len(credits), [], credits),
    ]


@pytest.mark.parametrize("reported", [[], [UNKNOWN]])
@pytest.mark.parametrize("bookings", [[], [BOOKING]])
def test_a_transfer_of_unknown_outcome_counts_once_or_never(
    reported: list[Transfer], bookings: list[Booking]
) -> None:
    assert transfers_once(booked(bookings, bookings), reported).wrong == (NONE_ACKNOWLEDGED,)


@pytest.mark.parametrize(
    ("reported", "debits", "credits", "says"),
    [
        ([ACKNOWLEDGED], [], [], "acknowledged, but not applied"),
        ([ACKNOWLEDGED], [BOOKING], [], "1 debits and 0 credits"),
        ([ACKNOWLEDGED], [BOOKING], [BOOKING, BOOKING], "1 debits and 2 credits"),
        ([ACKNOWLEDGED], [BOOKING], [RERUN], "but credited as"),
        ([ACKNOWLEDGED], [RERUN], [RERUN], "was booked as"),
        ([UNKNOWN], [BOOKING, RERUN], [BOOKING, RERUN], "2 debits and 2 credits"),
        ([FAILED], [BOOKING], [BOOKING], "HostCrashed, but was applied"),
        ([], [], [BOOKING], "0 debits and 1 credits"),
    ],
)
def test_wrong_bookings_are_found(
    reported: list[Transfer], debits: list[Booking], credits: list[Booking], says: str
) -> None:
    assert says in transfers_once(booked(debits, credits), reported).wrong[0]


def test_a_credit_to_another_account_is_found() -> None:
    statements = [Statement(OPENING_BALANCE, [BOOKING], [BOOKING])]
    assert "but credited as" in transfers_once(statements, [ACKNOWLEDGED]).wrong[0]


def test_wrong_balances_are_found() -> None:
    assert exact_total(booked([BOOKING], [])).wrong == ("the total is 1,995, not 2,000",)
    moved = [Statement(OPENING_BALANCE + amount, [], []) for amount in (-5, 5)]
    assert exact_total(moved).wrong[0] == "account 0 has 995, but its bookings make 1,000"


class Refusing(Account):
    async def credit(self, booking: Booking) -> None:
        raise ValueError("closed")


@pytest.mark.parametrize(("cls", "good"), [(Account, True), (Refusing, False)])
def test_an_audit_of_real_accounts(cls: Any, good: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(accounts, "ACCOUNTS", 5)
    with testing.island() as island:
        group, teller = island.actors("accounts", cls, attempts=1), Teller("ann", seed=1)
        transfers = list(teller.transfer(group))
        island.kill_hosts()
        transfers += teller.transfer(group)
        checks = check(group, read_at_rest(group, Deadline(30.0)), transfers)
    assert [check.good for check in checks] == [good] * 3, checks
    assert checks[1].says == "6 acknowledged, 0 failed and 0 other transfers"
