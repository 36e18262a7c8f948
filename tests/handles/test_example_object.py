"""A new standard object obeys every rule once its class is listed. No list names its methods."""

from dataclasses import replace

import pytest

import paxos_ray
from paxos_ray.client.waiting_writes import target_of
from paxos_ray.durable.calling.context_base import without_data
from paxos_ray.handles.grants import Grant
from paxos_ray.handles.standard import ChangeMethod, StandardObject
from paxos_ray.machines.replica.kinds import KINDS
from paxos_ray.machines.standard import roles
from paxos_ray.machines.standard.base import Standard
from paxos_ray.machines.standard.method_spec import change, compares
from paxos_ray.machines.values.argument_kinds import NATURAL
from tests.handles.example_object import Whiteboard, WhiteboardMachine


@pytest.fixture
def board(paxos_island, monkeypatch):
    monkeypatch.setitem(KINDS, WhiteboardMachine.kind, WhiteboardMachine)  # as `STANDARD` would
    # A real handle class is part of the package, so pickles refer to it by name.
    monkeypatch.setattr(Whiteboard, "__module__", "paxos_ray")
    monkeypatch.setattr(paxos_ray, "Whiteboard", Whiteboard, raising=False)
    return Whiteboard(paxos_island.sequence("x").client, "board")


def write_and_fail_once(board):
    board.write("hello")
    if paxos_ray.context().attempt == 1:
        raise ConnectionError


def borrow(board, returns_it):
    _, turn = board.borrow()
    if returns_it:
        board.put_back(turn)


class Meeting:
    @paxos_ray.workflow
    async def write(self, board):
        await paxos_ray.step.options(attempts=2, pause_s=0)(write_and_fail_once, board)

    @paxos_ray.workflow
    async def borrow(self, board, returns_it):
        await paxos_ray.step(borrow, board, returns_it)


def test_a_retried_step_writes_once(paxos_island, board):
    paxos_island.actors("meetings", Meeting)["a"].write(board)
    assert board.notes() == ["hello"]


def test_a_parameter_named_token_has_no_special_meaning(paxos_island, board):
    board.write.send("sent")
    for _ in range(2):
        board.write.options(idempotency_key="once")("keyed")
    assert board.notes() == ["sent", "keyed"]


def test_a_call_that_needs_the_session_takes_no_key_and_cannot_be_sent(board):
    with pytest.raises(paxos_ray.InvalidArgument, match="cannot have an idempotency key"):
        board.borrow.options(idempotency_key="once")()
    with pytest.raises(paxos_ray.InvalidArgument, match="cannot be sent"):
        board.put_back.send(1)
    assert not board.is_borrowed()


def test_the_client_tracks_a_grant_and_its_lease(board, caplog):
    _, turn = board.borrow(60_000)
    (grant,) = Grant.of_object(board.client, "board")
    assert (grant.id.number, grant.lease.length_s) == (turn, 60)
    board.put_back(turn)
    assert Grant.of_object(board.client, "board") == []

    _, turn = board.borrow()
    Grant.of_object(board.client, "board")[0].lose("it was revoked")
    assert f"has lost whiteboard 'board' (turn {turn})" in caplog.text


@pytest.mark.parametrize("returns_it", [False, True])
def test_a_step_is_warned_only_if_it_keeps_a_grant(paxos_island, board, caplog, returns_it):
    paxos_island.actors("meetings", Meeting)["a"].borrow(board, returns_it)
    assert ("returned while holding a grant of a whiteboard" in caplog.text) != returns_it


def test_only_writes_wait_for_each_other_on_a_full_island():
    targets = {
        name: target_of(("b", f"whiteboard.{name}", ())) for name in Whiteboard.machine.changes
    }
    assert [name for name, target in targets.items() if target == "b"] == ["write", "wipe"]


def test_an_erased_actor_can_only_clean_up():
    names = WhiteboardMachine.changes
    allowed = [name for name in names if without_data(("b", f"whiteboard.{name}", ()))]
    assert allowed == ["wipe", "put_back"]


@pytest.mark.parametrize(
    ("role", "message"),
    [
        (None, "Lamp.switch has no role"),
        (roles.REQUEST, "has no parameter 'lease_ms'"),
        (replace(roles.REQUEST, lease="ms"), "Lamp needs a grant_noun"),
        (roles.RELEASE, "needs a first parameter"),
    ],
)
def test_an_incomplete_declaration_is_an_error_at_import(role, message):
    with pytest.raises(TypeError, match=message):

        class Lamp(Standard):
            kind = "lamp"

            @change(role, ms=NATURAL)
            def switch(self, context, ms=0):
                """Do nothing."""


def test_comparing_values_that_the_client_cannot_read_is_an_error_at_import():
    class Jar(Standard):
        kind = "jar"

        @compares(lambda arguments: [(None, arguments["value"])])
        @change(roles.SET, value=NATURAL)
        def add(self, context, value):
            """Do nothing."""

    with pytest.raises(TypeError, match=r"jar\.add compares values"):

        class Handle(StandardObject):
            machine = Jar
            add = ChangeMethod(Jar.add)
