"""Objects of users' classes on a real Ray, while citizens are killed, added, or diverge."""

import os
import signal
import uuid
from collections.abc import Iterator
from typing import Any

import pytest
import ray

import paxos_ray
from paxos_ray import Island, IslandStatus, launch
from paxos_ray.handles.objects import Handle
from tests.machines.users import Careful, Diary, Inventory, Item, OutOfStock
from tests.support.soon import SOON_S, await_status, is_whole, until

pytestmark = [
    pytest.mark.usefixtures("cluster"),
    pytest.mark.filterwarnings("ignore:Forked :paxos_ray.NotDeterministic"),
]


@paxos_ray.replicated
class Forked:
    """Its state can be made to differ in one process."""

    def __init__(self) -> None:
        self.seen = 0
        self.data = b""

    def add(self, pid: int = 0) -> int:
        self.seen += 1 if os.getpid() != pid else 1_000
        return 0

    def each_otherwise(self) -> int:
        self.seen = os.getpid()
        return self.seen

    @paxos_ray.query
    def last_seen(self) -> int:
        return self.seen

    def grow(self, megabytes: float) -> int:
        self.data = bytes(int(megabytes * 2**20))
        return len(self.data)

    @paxos_ray.query
    def size(self) -> int:
        return len(self.data)


@pytest.fixture(scope="module")
def island(cluster: str) -> Iterator[Island]:
    island = launch(f"objects-{uuid.uuid4().hex[:8]}", audit_s=0)
    yield island
    island.shutdown()


@pytest.fixture
def name() -> str:
    return uuid.uuid4().hex


def kill(pid: int | None) -> None:
    assert pid is not None
    os.kill(pid, signal.SIGKILL)


def agree(island: Island) -> None:
    status = island.settled(timeout_s=SOON_S)
    assert len({citizen.digest for citizen in status.citizens}) == 1


def test_an_object_is_deployed_called_found_and_retired(island: Island, name: str) -> None:
    stock = island.deploy(name, Inventory, "a", each=1)
    assert stock.add.remote("a", n=2).result(SOON_S) == 3
    assert stock.left("a", timeout_s=SOON_S) == 3
    assert stock.call(Inventory.reserve, "a", 2).result(SOON_S) == Item("a", 1)
    again = island.deploy(name, Inventory)
    assert again.left("a") == 1
    assert island.objects()[name] == "Inventory"
    found = island.get(name)
    assert found.add("a") == 2
    assert repr(found) == f"Handle(Inventory {name!r} of island {island.name!r})"
    assert {"add", "left", "reserve"} <= set(dir(found))
    island.counter("plain").increment(1)
    assert island.objects()["plain"] == "counter"
    agree(island)
    island.retire(name)
    with pytest.raises(paxos_ray.UnknownObject):
        found.add("a")
    with pytest.raises(paxos_ray.UnknownObject):
        island.get(name)


def test_errors_have_their_own_types_at_the_caller(island: Island, name: str) -> None:
    stock = island.deploy(name, Inventory, "a", each=1)
    with pytest.raises(OutOfStock, match="1 a left, 2 wanted") as raised:
        stock.reserve("a", 2)
    assert isinstance(raised.value.__cause__, paxos_ray.RemoteTraceback)
    assert "in reserve" in str(raised.value.__cause__)
    assert stock.left("a") == 1
    with pytest.raises(paxos_ray.CannotSnapshot):
        stock.lock()
    with pytest.raises(paxos_ray.QueryWrites):
        stock.writes()
    with pytest.raises(paxos_ray.UnknownMethod, match="no public method 'sell'"):
        stock.sell.remote()
    with pytest.raises(paxos_ray.InvalidArguments, match="cannot be pickled"):
        stock.add.remote(n for n in "x")
    with pytest.raises(paxos_ray.AlreadyDeployed):
        island.deploy(name, Diary)
    with pytest.raises(paxos_ray.AlreadyDeployed):
        island.get(name, Diary)
    with pytest.raises(paxos_ray.InvalidClass):
        island.deploy(f"{name} 2", Item)
    with pytest.raises(paxos_ray.InvalidArgument):
        island.deploy("", Inventory)
    with pytest.raises(TypeError, match="piano"):
        island.deploy(f"{name} 2", Inventory, piano=1)
    careful = island.deploy(f"{name} 3", Careful)
    with pytest.raises(paxos_ray.TooLarge):
        careful.add.remote(1, b"x" * 3_000)
    assert f"{name} 2" not in island.objects()
    assert stock.left("a") == 1
    agree(island)


@paxos_ray.replicated
class Ledger(Inventory):
    """The next version of an inventory."""

    def audit(self) -> int:
        self.audits += 1
        return self.audits


def begin(ledger: Ledger) -> None:
    ledger.audits = 7
    paxos_ray.context().publish("begun", key="audits")


def refuse(_: Any) -> None:
    raise OutOfStock("not today")


def test_an_object_gets_new_code_while_it_is_used(island: Island, name: str) -> None:
    stock = island.deploy(name, Inventory, "a")
    with stock.watch("audits", timeout_s=SOON_S) as watch:
        responses = [stock.add.remote("a") for _ in range(300)]
        with pytest.raises(OutOfStock, match="not today"):
            island.upgrade(name, Ledger, refuse)
        ledger = island.upgrade(name, Ledger, begin)
        responses += [stock.add.remote("a") for _ in range(300)]
        assert [each.result(SOON_S) for each in responses] == list(range(1, 601))
        change = watch.next()
        assert change is not None and change.event == "begun"
    assert ledger.audit() == 8
    assert island.upgrade(name, Ledger, begin).audit() == 9, "it has this class already"
    with pytest.raises(paxos_ray.UnknownMethod, match=r"island\.get\('.*'\) returns a handle"):
        stock.audit.remote()
    with pytest.raises(paxos_ray.AlreadyDeployed, match=r"class is Ledger, not Inventory.*upgrade"):
        island.deploy(name, Inventory)
    with pytest.raises(paxos_ray.InvalidArguments, match="migrate must be a function, not 3"):
        island.upgrade(name, Inventory, 3)  # type: ignore[arg-type]
    with pytest.raises(paxos_ray.UnknownObject):
        island.upgrade(f"{name} 2", Inventory)
    island.upgrade(name, Inventory, downgrade=True)
    with pytest.raises(paxos_ray.UnknownMethod, match="Inventory has no public method 'audit'"):
        ledger.audit()
    agree(island)


@ray.remote
def _reserve(stock: Any, calls: int) -> tuple[int, str]:
    for _ in range(calls):
        item = stock.reserve.remote("a", 1).result(SOON_S)
    return item.left, type(item).__qualname__


@pytest.mark.parametrize("method", ["add", 5, None])
def test_call_rejects_anything_but_a_method_of_the_class(method: Any) -> None:
    about = {"class": "Inventory", "methods": {"add": False}, "argument_bytes": 1_000}
    handle: Any = Handle(None, "stock", about)  # type: ignore[arg-type]
    with pytest.raises(
        paxos_ray.InvalidArgument, match=r"a method of the class.*Inventory\.method"
    ):
        handle.call(method, 1)


def test_a_handle_can_be_passed_to_tasks(island: Island, name: str) -> None:
    stock = island.deploy(name, Inventory, "a", each=30)
    results = ray.get([_reserve.remote(stock, 10) for _ in range(3)], timeout=SOON_S)
    assert min(results) == (0, "Item")
    assert stock.left("a") == 0


@pytest.mark.slow
def test_each_call_is_applied_once_though_the_leader_is_killed(island: Island, name: str) -> None:
    status = await_status(island, is_whole)
    stock = island.deploy(name, Inventory, "a", each=2_000)
    responses = [stock.reserve.remote("a", 1) for _ in range(1_000)]
    kill(status.leader_pid)
    responses += [stock.reserve.remote("a", 1) for _ in range(1_000)]
    assert [r.result(SOON_S).left for r in responses] == list(range(1_999, -1, -1))
    with pytest.raises(OutOfStock):
        stock.reserve("a", 1)
    await_status(island, is_whole)
    agree(island)  # so the newcomer has the state, too
    assert stock.left("a") == 0


def test_log_time_passes_by_itself_when_something_is_due(island: Island, name: str) -> None:
    diary = island.deploy(name, Diary)
    _, now, *_ = diary.read(timeout_s=SOON_S)[0]
    top = island.settled(timeout_s=SOON_S).citizens[0].top
    diary.set_alarm(now + 1_500, timeout_s=SOON_S)
    until(lambda: any(note[2] == "tick" for note in diary.read(timeout_s=SOON_S)))
    after = island.settled(timeout_s=SOON_S).citizens[0].top
    assert top is not None
    assert after is not None
    assert after.entry - top.entry < 10, "nothing is written while nothing is due"
    island.retire(name)


@pytest.fixture
def audited(cluster: str) -> Iterator[Island]:
    island = launch(f"audited-{uuid.uuid4().hex[:8]}", audit_s=0.3)
    yield island
    island.shutdown()


@pytest.mark.slow
@pytest.mark.may_log("The replicas of .* disagree")
def test_a_citizen_that_diverges_is_reported_and_replaced(audited: Island) -> None:
    forked = audited.deploy("forked", Forked)
    counter = audited.counter("beside")
    status = await_status(audited, is_whole)
    victim = status.citizens[1]
    forked.add(victim.pid, timeout_s=SOON_S)
    counter.increment(1)

    def found(status: IslandStatus) -> bool:
        replaced = victim.id not in [citizen.id for citizen in status.citizens]
        return bool(status.divergences) and replaced and is_whole(status)

    status = await_status(audited, found)
    (divergence,) = status.divergences
    assert (divergence.object, divergence.citizens) == ("forked", (victim.id,))
    assert divergence.decided
    forked.add(timeout_s=SOON_S)
    assert counter.value(timeout_s=SOON_S) == 1
    agree(audited)


@pytest.mark.slow
@pytest.mark.may_log("The replicas of .* disagree")
def test_if_no_majority_agrees_the_leaders_copy_wins(audited: Island) -> None:
    forked = audited.deploy("forked", Forked)
    forked.grow(0.5, timeout_s=SOON_S)  # from now on it has a journal, which newcomers repeat
    leader, *followers = (each.id for each in await_status(audited, is_whole).citizens)
    acknowledged = forked.each_otherwise(timeout_s=SOON_S)

    def replaced(status: IslandStatus) -> bool:
        if not is_whole(status) or {each.id for each in status.citizens} & set(followers):
            return False
        return len({each.digest for each in audited.settled(SOON_S).citizens}) == 1

    found = await_status(audited, lambda status: status.divergences).divergences
    first = next(each for each in found if each.object == "forked")  # later ones push it out
    assert (first.citizens, first.decided) == (tuple(sorted(followers)), True)
    status = await_status(audited, replaced)
    (alarm,) = status.alarms
    assert alarm.startswith("a method of 'forked' is not deterministic")
    assert status.citizens[0].id == leader
    kill(status.leader_pid)
    assert forked.last_seen(timeout_s=SOON_S) == acknowledged


@pytest.mark.slow
def test_a_new_citizen_gets_a_large_object_though_the_sender_dies(name: str) -> None:
    island = launch(f"large-{name[:8]}", citizens=5, audit_s=1.0)
    try:
        forked = island.deploy("large", Forked)
        assert forked.grow(40, timeout_s=SOON_S) == 40 << 20
        status = await_status(island, is_whole)
        ids = {citizen.id for citizen in status.citizens}
        kill(status.citizens[-1].pid)
        # Once listed, a new citizen requests the state from one of the minority, which is killed.
        await_status(island, lambda status: {each.id for each in status.citizens} - ids)
        kill(status.citizens[-2].pid)
        await_status(island, is_whole)
        assert forked.size(timeout_s=SOON_S) == 40 << 20
        agree(island)
        assert island.status(timeout_s=SOON_S).divergences == ()
    finally:
        island.shutdown()
