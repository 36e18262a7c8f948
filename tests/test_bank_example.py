"""The rules of the bank example, on test islands. `test_examples.py` runs it on Ray."""

import runpy
from datetime import timedelta
from types import SimpleNamespace

import pytest

from paxos_ray import testing
from tests.shown import ROOT


@pytest.fixture
def bank():
    bank = SimpleNamespace(**runpy.run_path(str(ROOT / "examples" / "bank.py")))
    with testing.island("east") as bank.east, testing.island("west") as bank.west:
        bank.deploy(bank.east)
        bank.deploy(bank.west)
        yield bank


@pytest.mark.parametrize("to", ["acme/bob", "bolt/bob", "core/bob"])
def test_a_transfer_arrives_and_a_late_retry_is_harmless(bank, caplog, to):
    id = bank.account("acme/ann").transfer("rent", to, 10)
    bank.east.advance(0)
    assert bank.account(to).statement() == (1_010, [id])
    for island in (bank.east, bank.west):
        island.advance(timedelta(days=8))  # longer than any idempotency key
    bank.credit(id, "acme/ann", to, 10)
    assert bank.account("acme/ann").transfer("rent", to, 10) == id
    bank.east.advance(0)
    assert bank.account(to).statement() == (1_010, [id])
    assert bank.account("acme/ann").statement() == (990, [])
    assert list(bank.east.actors("transfers")) == []
    assert not caplog.messages


def test_payers_may_choose_the_same_reference(bank):
    for payer in ("acme/ann", "bolt/ann"):
        bank.account(payer).transfer("rent", "core/bob", 10)
    bank.east.advance(0)
    balance, _ = bank.account("core/bob").statement()
    assert balance == 1_020


def test_a_reference_cannot_be_reused_for_another_transfer(bank):
    bank.account("acme/ann").transfer("rent", "core/bob", 10)
    with pytest.raises(ValueError, match="was used for another transfer"):
        bank.account("acme/ann").transfer("rent", "core/bob", 20)


def test_an_account_exists_only_on_its_own_island(bank):
    with pytest.raises(ValueError, match="belongs on another island"):
        bank.east.actors("accounts")["core/ann"].transfer("rent", "core/bob", 1)


@pytest.mark.parametrize(
    ("reference", "to", "amount"),
    [
        ("rent", "nobody/bob", 1),
        ("rent", "core/bob", -1),
        ("rent", "core/bob", 1_001),
        ("rent", "core/bob", 0.5),
        ("x/rent", "core/bob", 1),  # the same ID as the reference "rent" of acme/ann/x
        pytest.param("r" * 300, "core/bob", 1, id="too long for an idempotency key"),
        pytest.param("rent", "core/" + "b" * 2_000, 1, id="too long for an actor key"),
    ],
)
def test_an_invalid_transfer_changes_nothing(bank, reference, to, amount):
    with pytest.raises(ValueError, match=r"unknown tenant|cannot transfer|too long|slash"):
        bank.account("acme/ann").transfer(reference, to, amount)
    assert bank.account("acme/ann").statement() == (1_000, [])
