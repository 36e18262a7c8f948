"""An object remembers its former classes and its migrations."""

import pytest

import paxos_ray
from paxos_ray import testing


def release(number):
    @paxos_ray.replicated
    class Account:
        def __init__(self):
            self.balance = 5

        @paxos_ray.query
        def read(self):
            return number, self.balance

    return Account


def to_cents(account):
    account.balance *= 100


@pytest.fixture
def island():
    with testing.island() as made:
        made.deploy("account", release(1))
        yield made


def to_euros(account):
    account.balance //= 100


@pytest.mark.parametrize("once", [False, True])
def test_an_outdated_program_keeps_the_newer_class(island, caplog, once):
    island.upgrade("account", release(2), to_cents, once=once)
    assert not caplog.text
    assert island.upgrade("account", release(1), once=once).read() == (2, 500)
    assert "pass downgrade=True" in caplog.text
    with pytest.raises(paxos_ray.AlreadyDeployed):
        island.deploy("account", release(1))
    assert island.upgrade("account", release(2), to_cents, once=once).read() == (2, 500)


def test_a_migration_is_not_repeated_after_a_downgrade(island):
    island.upgrade("account", release(2), to_cents)
    assert island.upgrade("account", release(1), downgrade=True).read() == (1, 500)
    assert island.upgrade("account", release(2), to_cents, downgrade=True).read() == (2, 500)


def test_a_migration_that_another_may_have_undone_needs_a_new_name(island):
    island.upgrade("account", release(2), to_cents)
    assert island.upgrade("account", release(1), to_euros, downgrade=True).read() == (1, 5)
    with pytest.raises(paxos_ray.MigrationChanged, match="another name"):
        island.upgrade("account", release(2), to_cents, downgrade=True)
    upgraded = island.upgrade("account", release(2), lambda it: to_cents(it), downgrade=True)
    assert upgraded.read() == (2, 500)


def test_a_new_class_does_not_repeat_a_migration(island):
    island.upgrade("account", release(2), to_cents)
    with pytest.raises(paxos_ray.MigrationChanged, match="once=True"):
        island.upgrade("account", release(3), to_cents)
    assert island.get("account").read() == (2, 500)
    assert island.upgrade("account", release(3), to_cents, once=True).read() == (3, 500)


def test_a_new_class_runs_an_edited_migration_with_a_warning(island, caplog):
    def to_cents(account):
        account.balance += 1

    island.upgrade("account", release(2), globals()["to_cents"])
    assert island.upgrade("account", release(3), to_cents).read() == (3, 501)
    assert "to_cents, and this one will also run" in caplog.text


def test_an_embedded_island_follows_a_reverted_edit_and_migrates_once(tmp_path, request):
    island = paxos_ray.embed("bank", storage=tmp_path)
    request.addfinalizer(island.shutdown)
    island.deploy("account", release(1))
    island.upgrade("account", release(2), to_cents)
    assert island.upgrade("account", release(1), once=True).read() == (2, 500)
    assert island.upgrade("account", release(1)).read() == (1, 500)
    assert island.upgrade("account", release(2), to_cents).read() == (2, 500)


def test_once_keeps_newer_code_and_repeats_nothing(island, caplog):
    island.upgrade("account", release(2), to_cents)
    assert island.upgrade("account", release(1), once=True).read() == (2, 500)
    assert "pass downgrade=True" in caplog.text
    assert island.upgrade("account", release(1), once=True, downgrade=True).read() == (1, 500)
    assert island.upgrade("account", release(3), to_cents, once=True).read() == (3, 500)


def test_once_rejects_other_code_under_a_known_name(island):
    def to_cents(account):
        account.balance = account.balance * 100

    island.upgrade("account", release(2), globals()["to_cents"], once=True)
    with pytest.raises(paxos_ray.MigrationChanged, match="another name"):
        island.upgrade("account", release(3), to_cents, once=True)
    assert island.get("account").read() == (2, 500)


def test_a_migration_that_comes_with_the_current_class_counts_as_done(island, caplog):
    island.upgrade("account", release(1), to_cents, once=True)
    assert "counts as done" in caplog.text
    assert island.upgrade("account", release(2), to_cents, once=True).read() == (2, 5)


def test_a_migration_that_has_failed_does_not_count(island):
    with pytest.raises(ZeroDivisionError):
        island.upgrade("account", release(2), lambda account: account.balance / 0, once=True)
    upgraded = island.upgrade("account", release(2), lambda it: to_cents(it), once=True)
    assert upgraded.read() == (2, 500)


def test_a_new_object_of_the_name_has_no_history(island):
    island.upgrade("account", release(2), to_cents, once=True)
    island.retire("account")
    island.deploy("account", release(1))
    assert island.upgrade("account", release(2), to_cents, once=True).read() == (2, 500)
