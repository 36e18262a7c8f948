"""The limits and the failures of large values, without moving any."""

from unittest.mock import Mock

import pytest

from paxos_ray.client.response import Response
from paxos_ray.machines.errors import TooLarge
from paxos_ray.wire.errors import OutcomeUnknown, TimedOut, UpgradeNeeded, ValueLost
from paxos_ray.wire.large_values import Content
from tests.durable.calling.copies import private_copy

large_values = private_copy("large_values")
Loan = large_values.Loan

CONTENT = Content("ab" * 16, 1_234)
RUN = large_values.RunName("group", "sa", "run")


@pytest.fixture
def world(monkeypatch):
    """Has a mock for each function with which the module waits, or reaches the voters."""
    world = Mock()
    for name in ("blocking", "fetch", "is_lost", "send", "is_stored", "call_store"):
        monkeypatch.setattr(large_values, name, getattr(world, name))
    monkeypatch.setattr(large_values, "shared_loop", lambda: world.loop)
    world.client.closed_by = None
    return world


def deletions(world):
    return [each.args[1][1] for each in world.loop.call_soon_threadsafe.call_args_list]


def test_the_limit_is_a_gibibyte_and_what_pickling_adds():
    large_values.check_size("it", 2**30 + 65_536)
    with pytest.raises(TooLarge, match="1,073,807,361 bytes"):
        large_values.check_size("it", 2**30 + 65_537)


def test_a_placeholder_names_its_value_unless_a_later_release_has_stored_that():
    for is_call in (False, True):
        assert large_values.content_of(large_values.placeholder(CONTENT, is_call)) == CONTENT
    assert large_values.placeholder(CONTENT) == large_values.placeholder(CONTENT, is_call=False)
    with pytest.raises(UpgradeNeeded, match="newer release"):
        large_values.readable(["a later format"])


@pytest.mark.parametrize(("patience_s", "is_lost"), [(0, False), (1_000, True)])
def test_a_missing_value_is_awaited_until_the_client_closes(
    world, monkeypatch, patience_s, is_lost
):
    def close(delay_s):
        assert 0 < delay_s < 1
        world.client.closed_by = KeyError()

    monkeypatch.setattr(large_values, "PATIENCE_S", patience_s)
    world.fetch.side_effect = [None, None]
    world.is_lost.return_value = is_lost
    world.blocking.sleep = close
    with pytest.raises(KeyError):
        large_values.read(world.client, CONTENT)


def test_it_is_lost_when_the_voters_say_so_after_a_while(world, monkeypatch):
    monkeypatch.setattr(large_values, "PATIENCE_S", 0)
    world.fetch.side_effect = [None]
    with pytest.raises(ValueLost, match="1,234 bytes"):
        large_values.read(world.client, CONTENT)


def test_only_patient_work_outlasts_an_outage(world):
    work = Mock(side_effect=[TimedOut(""), OutcomeUnknown(""), 7, TimedOut("")])
    assert (large_values.with_patience(work), world.blocking.sleep.call_count) == (7, 2)
    with pytest.raises(TimedOut):
        large_values.with_patience(work, is_patient=False)


def test_a_value_is_sent_until_the_voters_have_it_after_it_got_its_key(world, caplog):
    def send(stores, packed, deadline):
        deadline.trouble = next(troubles)
        return deadline.trouble is None

    troubles = iter(["", ": no room", None, None])
    world.send.side_effect = send
    world.is_stored.side_effect = [False, True]
    loan = Loan(world.client, b"value", "it")
    assert (world.blocking.sleep.call_count, world.client.read.call_count) == (3, 2)
    assert [line.count(": no room") for line in caplog.messages] == [1]
    _, method, (_, reference, _, is_ephemeral) = world.client.write.call_args.args[0]
    assert (method, reference, is_ephemeral) == ("map.put", loan.content.reference, True)
    assert deletions(world) == []


def test_a_run_takes_the_value_over_from_its_loan(world):
    world.send.side_effect = [TimedOut(""), True]
    loan = Loan(world.client, b"value", "it", RUN)
    world.call_store.assert_called_once_with(world.client, RUN.keeping(loan.content), None)
    methods = [each.args[0][1] for each in world.client.write.call_args_list]
    assert methods == ["map.put", "map.delete"]


def test_the_loan_of_a_program_fails_in_an_outage_and_ends(world):
    world.send.side_effect = [TimedOut("")]
    with pytest.raises(TimedOut):
        Loan(world.client, b"value", "it")
    assert deletions(world) == ["map.delete"]
    assert world.loop.call_soon_threadsafe.call_args.args[-1] is False, "it is no query"


def test_a_loan_outlasts_an_interruption_of_its_call(world):
    response = Response()
    Loan(world.client, b"value", "it").end_with(response)
    response.interrupt(TimedOut(""))
    assert deletions(world) == []
    response.set_result(None)
    assert deletions(world) == ["map.delete"]
