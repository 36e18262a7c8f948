"""What followers, repeated requests and other groups see when an actor is erased."""

import warnings
from typing import Any

import pytest

from paxos_ray import ActorErased, UnknownRun
from paxos_ray.durable import actors
from paxos_ray.machines.replica import message_router
from tests.durable.customers import DAY, LONG_KEY, Customer, marker, places_in
from tests.support.soon import until

pytestmark = pytest.mark.slow


class Member(Customer):
    def sign_up(self, member: Any, address: str) -> None:
        member.order.options(run_id="welcome").start(address)


@pytest.fixture
def members(paxos_island: Any) -> Any:
    return paxos_island.actors("members", Member, hosts=1)


@pytest.mark.parametrize("is_loaded", [True, False])
@pytest.mark.parametrize("state", ["waiting", "queued"])
def test_a_follower_learns_that_the_run_is_gone(
    paxos_island: Any, members: Any, monkeypatch: Any, state: str, is_loaded: bool
) -> None:
    run = members["ann"].wait.start()
    until(lambda: members.runs("waiting"))
    if state == "queued":
        run = members["ann"].wait.start()
    if not is_loaded:
        paxos_island.kill_hosts()
        members["bob"].where()
    ask_host = actors.Actors._ask_host
    errors = []

    def follow_after_the_hosts_part(*arguments: Any) -> None:
        ask_host(*arguments)
        run.wait()
        with pytest.raises(UnknownRun, match="erased") as raised:
            list(run.follow())
        errors.append(raised.value)

    monkeypatch.setattr(actors.Actors, "_ask_host", follow_after_the_hosts_part)
    members.erase("ann")
    assert errors


def test_a_later_cancellation_still_ends_the_stream_normally(members: Any) -> None:
    members["ann"].wait.start()
    members.erase("ann")
    first = members["ann"].wait.start()
    queued = members["ann"].wait.start()
    queued.cancel()
    assert list(queued.follow()) == []
    members.delete("ann", force=True)
    assert list(first.follow()) == []


def test_a_methods_start_with_an_erased_id_is_a_dead_message(
    paxos_island: Any, members: Any, monkeypatch: Any
) -> None:
    monkeypatch.setattr(message_router, "MAX_DEAD_SIGNALS", 2)
    members["clerk"].sign_up(members["ann"], marker("address"))
    members.erase("ann")
    with warnings.catch_warnings(action="ignore"):  # a test island warns about dead messages
        members["clerk"].sign_up(members["ann"], marker("address"))
        (dead,) = paxos_island.messages.dead()
        assert "ActorErased" in dead.error and "'welcome'" in dead.error
        assert not places_in(repr(dead).encode())
        for _ in range(3):
            members["clerk"].sign_up(members["ann"], marker("address"))
        assert len(paxos_island.messages.dead()) == 2
        paxos_island.advance(8 * DAY)
        paxos_island.messages.revive()  # the id is free now, but the arguments are gone
        assert len(paxos_island.messages.dead()) == 2
    assert members.runs() == []
    members.erase("ann")
    assert paxos_island.messages.dead() == []


@pytest.mark.parametrize("kind", ["message", "start", "signal", "long-lived signal"])
def test_a_long_idempotency_key_is_erased(members: Any, kind: str) -> None:
    def send(key: str) -> None:
        if kind == "message":
            members[key].move.options(idempotency_key=LONG_KEY).send("Elm Street 7")
        elif kind == "start":
            members[key].order.options(run_id="order", idempotency_key=LONG_KEY).start("rope")
        else:
            ttl = DAY if kind == "long-lived signal" else None
            members.run(key, "open").signal("x", idempotency_key=LONG_KEY, idempotency_ttl_ms=ttl)

    for key in ("ann", "bob"):
        members[key].wait.options(run_id="open").start()
        send(key)
    members.erase("ann")
    send("bob")
    with pytest.raises(ActorErased):
        send("ann")


def test_the_same_key_in_another_group_is_untouched(paxos_island: Any, members: Any) -> None:
    suppliers = paxos_island.actors("suppliers", Member, hosts=1)
    with warnings.catch_warnings(action="ignore"):  # a test island warns about dead messages
        for group in (members, suppliers):
            group["ann"].repeat.options(idempotency_key="key")("answer")
            group["clerk"].pass_on(group.run("ann", "unknown"), "lost")
        members["ann"].order.options(run_id="order").start("rope").result()
        members.erase("ann")
        assert [dead.target for dead in paxos_island.messages.dead()] == ["suppliers"]
    assert suppliers["ann"].repeat.options(idempotency_key="key")("answer") == "answer"
    assert suppliers["ann"].order.options(run_id="order").start("sail").result() == "sail"
    paxos_island.messages.drop()
