"""A method that uses a handle gets `NestedCall` immediately, instead of waiting for its own
island."""

from collections.abc import Callable, Iterator
from datetime import date
from typing import Any

import pytest

import paxos_ray
from paxos_ray import NestedCall, testing
from paxos_ray.machines.classes.running_method import running
from paxos_ray.machines.level import LEVEL
from paxos_ray.machines.operations import encode_raise
from paxos_ray.machines.replica.replica import Replica
from tests.machines.conftest import ScriptedLog
from tests.machines.shop import Shop

LIMIT_S = 20.0

USES: dict[str, Callable[[Any], object]] = {
    "write": lambda island: island.counter("sold").increment(1, timeout_s=LIMIT_S),
    "remote": lambda island: island.counter("sold").increment.remote(1),
    "submit": lambda island: island.counter("sold").increment.submit(1).send(None),
    "read": lambda island: island.counter("sold").value(timeout_s=LIMIT_S),
    "feature level": lambda island: island.another_client().map("days").put("a", date.min),
    "lock": lambda island: island.lock("door").acquire(timeout_s=LIMIT_S),
    "large map": lambda island: island.large_map("files").put("a", b"x"),
    "watch": lambda island: island.map("days").watch(),
    "log": lambda island: island.log(),
    "get": lambda island: island.get("caller"),
}


def use(how: str = "write") -> None:
    """Use the island, which is found as a program's global one would be."""
    paxos_ray.testing.use_the_island(how)  # type: ignore[attr-defined]


@paxos_ray.replicated
class Caller:
    def __init__(self, how: str = "") -> None:
        self.calls = 0
        if how:
            use(how)

    def write(self, how: str) -> None:
        self.calls += 1
        use(how)

    def later(self) -> None:
        paxos_ray.context().after(10, "write", "write")

    def session_ended(self, session: object) -> None:
        use()

    @paxos_ray.query
    def read(self, how: str = "") -> int:
        if how:
            use(how)
        return self.calls


@paxos_ray.replicated
class Saver:
    def act(self) -> None:
        pass

    def snapshot(self) -> None:
        use()

    def join(self, state: None) -> None:
        pass


@pytest.fixture
def island(monkeypatch: pytest.MonkeyPatch) -> Iterator[Any]:
    with testing.island() as island:
        monkeypatch.setattr(testing, "use_the_island", lambda how: USES[how](island), raising=False)
        yield island
    assert not running


@pytest.mark.parametrize("how", USES)
def test_a_method_and_a_query_are_rejected(island: Any, how: str) -> None:
    caller = island.deploy("caller", Caller)
    with pytest.raises(NestedCall, match=r"Caller\.write of 'caller' used a handle"):
        caller.write(how)
    with pytest.raises(NestedCall, match=r"Caller\.read of 'caller'"):
        caller.read(how)
    assert caller.read() == 0
    assert island.objects() == {"caller": "Caller"}


def test_init_migrate_and_snapshot_are_rejected(island: Any) -> None:
    with pytest.raises(NestedCall, match=r"Caller\.__init__"):
        island.deploy("caller", Caller, "write")
    with pytest.raises(paxos_ray.CannotSnapshot, match="NestedCall"):
        island.deploy("saver", Saver)
    island.deploy("caller", Caller)
    with pytest.raises(NestedCall, match=r"Saver\.migrate"):
        island.upgrade(
            "caller", paxos_ray.replicated(type("Saver", (), {"act": use})), lambda _: use()
        )


def test_timers_and_hooks_are_rejected(island: Any) -> None:
    island.deploy("caller", Caller).later()
    with pytest.warns(testing.UnheardError, match=r"NestedCall: Caller\.write"):
        island.advance(10)
    with pytest.warns(testing.UnheardError, match=r"NestedCall: Caller\.session_ended"):
        island.end_session()


def test_an_entry_of_an_earlier_level_replays_as_it_ran(island: Any) -> None:
    shop = Shop(ScriptedLog())
    shop.log.append(encode_raise(7, ()))
    shop.deploy(Caller)
    shop.replica.deployed("x").checkpoints.large = True  # so that an undo repeats the journal
    shop.call("write", "remote")
    shop.log.append(encode_raise(LEVEL, ()))
    with pytest.raises(NestedCall):
        shop.call("write", "remote")
    assert shop.ask("read") == 1
    assert shop.log.replay(Replica()).digest() == shop.replica.digest()
