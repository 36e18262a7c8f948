"""A migration is known by its name, and runs once on each state, whichever code comes and goes."""

import sys
from functools import partial
from types import ModuleType

import pytest

import paxos_ray
from paxos_ray.durable.states.writers import Writers
from tests.durable import drawn_releases

pytestmark = pytest.mark.slow

SOURCE = """
CENTS = {cents}

class Account:
    def release(self): return {release}, CENTS
    def read(self): return self.balance
    def set(self, **attributes): vars(self).update(attributes)

def to_cents(account): {body}
def add_bonus(account): account.balance += 1
def add_gift(account): account.balance += 20
"""
TO_CENTS = "account.balance *= CENTS"
REWORDED = "account.balance = account.balance * CENTS"


@pytest.fixture
def deploy(island, monkeypatch):
    def deploy(release, *names, body=TO_CENTS, cents=100, **options):
        module = ModuleType("bank")
        monkeypatch.setitem(sys.modules, "bank", module)
        exec(SOURCE.format(release=release, body=body, cents=cents), vars(module))
        options.setdefault("migrate", [getattr(module, name) for name in names])
        return island.actors("accounts", module.Account, hosts=1, **options)

    return deploy


@pytest.fixture
def accounts(deploy):
    """Two accounts of release 1, with 5 dollars each."""
    accounts = deploy(1)
    for key in ("busy", "idle"):
        accounts[key].set(balance=5)
    return accounts


def balances(accounts):
    return [accounts[key].read() for key in ("busy", "idle")]


@pytest.mark.parametrize("release", [2, 3])
def test_a_reworded_migration_is_rejected_unless_it_is_a_correction(deploy, accounts, release):
    assert deploy(2, "to_cents")["busy"].read() == 500
    version = accounts.status().version
    with pytest.raises(paxos_ray.MigrationChanged, match=r"to_cents.*another name.*correction=T"):
        deploy(release, "to_cents", body=REWORDED)
    assert accounts.status().version == version
    deploy(release, "to_cents", body=f"{REWORDED} + 1", correction=True)
    deploy(2, "to_cents")  # an old program
    assert balances(accounts) == [500, 501]


def test_a_changed_constant_changes_no_migration(deploy, accounts, caplog):
    assert deploy(2, "to_cents")["busy"].read() == 500
    for _ in range(2):
        deploy(3, "to_cents", cents=1000)
    assert balances(accounts) == [500, 500]
    assert caplog.text.count("as it was first deployed") == 1


def test_a_changed_constant_can_be_a_correction(deploy, accounts):
    deploy(2, "to_cents", cents=10)
    deploy(3, "to_cents")
    deploy(3, "to_cents", correction=True)
    assert balances(accounts) == [500, 500]


def test_a_state_that_old_code_has_written_is_not_migrated_again(island, deploy, accounts):
    assert deploy(2, "to_cents")["busy"].read() == 500
    deploy(1, downgrade=True)
    for visits in range(2):
        for key in accounts:
            accounts[key].set(visits=visits)
        island.kill_hosts()
    assert accounts.inspect("busy").attributes == {"balance": 500, "visits": 1}
    deploy(2, "to_cents", downgrade=True)
    assert balances(accounts) == [500, 500]


@pytest.mark.parametrize("release", [3, 4])
def test_going_forward_brings_back_all_migrations(deploy, accounts, release):
    deploy(2, "to_cents")
    assert deploy(3, "add_bonus")["busy"].read() == 501
    deploy(1, downgrade=True)
    deploy(release, "add_bonus", downgrade=True)
    assert balances(accounts) == [501, 501]


def test_new_code_is_warned_of_withdrawn_migrations(deploy, accounts, caplog):
    deploy(2, "to_cents")
    deploy(1, downgrade=True)
    deploy(3)
    assert "do not run for the new Account: to_cents" in caplog.text
    deploy(3, "to_cents", "add_gift")
    assert balances(accounts) == [520, 520]


def test_a_migration_that_failed_can_be_corrected_after_going_back(deploy, accounts):
    with pytest.raises(paxos_ray.MigrationFailed):
        deploy(2, "to_cents", body="1 / 0")["busy"].read()
    assert not deploy(1, downgrade=True).status().failed_migrations
    deploy(3, "to_cents")
    assert balances(accounts) == [500, 500]


def test_a_renamed_function_does_not_run_again(deploy, accounts):
    def first(account):
        account.balance += 1

    def renamed(account):
        account.balance += 1

    assert deploy(2, migrate=first)["busy"].read() == 6
    deploy(3, migrate={"first": renamed})
    assert balances(accounts) == [6, 6]
    with pytest.raises(paxos_ray.MigrationChanged, match="renamed is known as first"):
        deploy(4, migrate=renamed)
    assert balances(accounts) == [6, 6]
    deploy(4, migrate={"first": renamed, "renamed": renamed})
    assert balances(accounts) == [7, 7]


def multiply(factor, account):
    account.balance *= factor


def multiplier(factor):
    return lambda account: multiply(factor, account)


@pytest.mark.parametrize("make", [multiplier, partial(partial, multiply)])
def test_bound_values_are_a_migrations_own_code(deploy, accounts, make):
    deploy(2, migrate=make(100))
    with pytest.raises(paxos_ray.MigrationChanged):
        deploy(3, migrate=make(2))
    for _ in range(2):
        deploy(3, migrate={"double": make(2), "double again": make(2)})
    assert balances(accounts) == [2000, 2000]


@pytest.mark.parametrize(
    "options",
    [
        {"migrate": "to_cents"},
        {"migrate": [None]},
        {"migrate": {1: print}},
        {"migrate": [lambda _: None, lambda _: None]},
        {"correction": True},
    ],
)
def test_bad_migrations_are_rejected(deploy, options):
    with pytest.raises(paxos_ray.InvalidArgument):
        deploy(1, **options)


def test_the_writers_follow_the_pickle():
    assert Writers.split(b"N.", 7) == (b"N.", Writers(7))
    assert Writers.split(b"N.2,5,", 7) == (b"N.", Writers(7, (2, 5)))


@pytest.mark.parametrize("seed", range(4))
def test_random_releases_agree_with_the_ledger(seed):
    drawn_releases.check(seed)


def test_an_unknown_migration_before_a_known_one_is_rejected(deploy):
    deploy(3, "add_bonus")["busy"].set(balance=501)
    with pytest.raises(paxos_ray.MigrationChanged, match=r"to_cents.*before add_bonus"):
        deploy(4, "to_cents", "add_bonus")
    assert deploy(4, "add_bonus")["busy"].read() == 501


def double(account):
    account.balance *= 2


def double_and_more(account):
    double(account)


def test_a_dict_does_not_rename_a_migration(deploy, accounts):
    deploy(2, migrate=double)
    with pytest.raises(paxos_ray.MigrationChanged, match="known as double"):
        deploy(3, migrate={"0001": double})
    deploy(3, migrate={"double": double, "again": double})
    assert balances(accounts) == [20, 20]


@pytest.mark.parametrize(("release", "downgrade"), [(3, False), (2, True)])
def test_a_correction_can_be_taken_back(deploy, accounts, caplog, release, downgrade):
    deploy(2, "to_cents")
    deploy(2, "to_cents", body="account.balance = 0", correction=True)
    deploy(2, "to_cents", correction=True)  # as an old program would
    assert "a later correction" in caplog.text
    assert accounts["busy"].read() == 0
    deploy(release, "to_cents", correction=True, downgrade=downgrade)
    assert accounts["idle"].read() == 500


def test_a_constant_that_was_fixed_before_the_failure_counts_after_it(deploy, accounts):
    deploy(2, "to_cents", cents=None)
    with pytest.raises(paxos_ray.MigrationFailed):
        deploy(3, "to_cents")["busy"].read()
    assert balances(deploy(3, "to_cents")) == [500, 500]


class First:
    @staticmethod
    def migrate(account):
        account.balance *= 10

    def __call__(self, account):
        account.balance *= 100


class Second:
    @staticmethod
    def migrate(account):
        account.balance *= 10


def test_methods_with_the_same_code_are_two_migrations(deploy, accounts, caplog):
    deploy(2, migrate=First.migrate)
    deploy(3, migrate=Second.migrate)
    assert "Second.migrate counts as First.migrate" in caplog.text
    deploy(3, migrate=[First.migrate, Second.migrate])
    caplog.clear()
    deploy(4, migrate=Second.migrate)
    assert balances(accounts) == [500, 500]
    assert not caplog.messages


def test_the_code_of_a_callable_object_is_its_own(deploy, accounts, monkeypatch):
    deploy(2, migrate=First())
    monkeypatch.setattr(First, "__call__", lambda self, account: None)
    with pytest.raises(paxos_ray.MigrationChanged):
        deploy(3, migrate=First())
    assert balances(accounts) == [500, 500]


@pytest.mark.parametrize(
    ("release", "options", "warning"),
    [
        (2, {"migrate": multiplier(3)}, "also runs for actors that this code created"),
        (3, {"migrate": double_and_more}, "calls the migration double"),
        (1, {"migrate": multiplier(3), "downgrade": True}, "have not run double"),
        (3, {"downgrade": True}, "was never deployed, so it keeps the migration double"),
        (1, {"cents": 7}, "has the code of an earlier deployment"),
    ],
)
def test_a_release_that_may_not_mean_what_it_does_is_pointed_out(
    deploy, accounts, caplog, release, options, warning
):
    deploy(2, migrate=double)
    deploy(release, **options)
    (logged,) = caplog.messages
    assert warning in logged
