"""An island that has lost its majority for good is recovered from the remaining citizens."""

import contextlib
import os
import signal
import sys
from functools import partial
from pathlib import Path
from typing import Any

import pytest

import paxos_ray
from paxos_ray import (
    EventsGone,
    NameTaken,
    OutcomeUnknown,
    Prospect,
    RecoveryRefused,
    TimedOut,
    UnknownIsland,
    launch,
    prospect,
    recover,
)
from paxos_ray.citizen.recovery import precedes
from paxos_ray.coordinator.relaying.members import find
from paxos_ray.island import recovery
from paxos_ray.island.recovery import _kill_relays, marker
from paxos_ray.simulation import records, replay
from paxos_ray.transport.ray_calls import names
from paxos_ray.wire.settings import CITIZEN, Settings
from paxos_ray.wire.signing import NO_SECRET
from tests.island.load import kill
from tests.island.majority_loss import await_lost, citizens, kill_but
from tests.support.soon import SOON_S, await_status, is_whole, until
from tests.support.suspend import suspend

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("cluster")]


def await_names(name: str, gone: str) -> None:
    until(lambda: CITIZEN + gone not in names(name))


@pytest.fixture
def keeps_silent_citizens(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep a suspended citizen, which an island would remove and kill within a few seconds."""
    settings = partial(Settings, timeout_ms=30_000)
    monkeypatch.setattr(sys.modules["paxos_ray.island.launch"], "Settings", settings)


@pytest.mark.usefixtures("patient_events")
def test_an_island_is_recovered_from_a_single_survivor(name: str, tmp_path: Path) -> None:
    island = launch(name, record=tmp_path)
    counter = island.counter("count")
    for number in range(1, 51):
        assert counter.increment.remote(1).result(SOON_S) == number
    island.settled(timeout_s=SOON_S)
    before = island.status()
    changes = island.map("stock").watch(timeout_s=SOON_S)
    with pytest.raises(RecoveryRefused, match="a majority of the parliament is alive"):
        island.recover(accept_loss=True, abandon_silent=True)
    (survivor,) = kill_but(island, 1)
    waiting = [counter.increment.remote(1) for _ in range(3)]
    await_lost(counter)

    expected = prospect(name)
    assert [each.id for each in expected.survivors] == [survivor]
    assert [(each.how, each.seat) for each in expected.missing] == [
        ("dead", "leader"),
        ("dead", "minority"),
    ]
    assert expected.refused is None
    assert expected.heir == survivor
    assert expected.losses
    with pytest.raises(RecoveryRefused, match="needs your consent"):
        recover(name)
    assert names(name).count(CITIZEN + survivor) == 1, "and nothing has happened"

    done = recover(name, accept_loss=True)
    assert done.goes_on_after is not None and done.goes_on_after >= expected.goes_on_after  # type: ignore[operator]
    # The survivor may have accepted none, some or all of the pending calls. They belong to one
    # session, so all are applied once, in order.
    assert [response.result(SOON_S) for response in waiting] == [51, 52, 53]
    assert counter.value(timeout_s=SOON_S) == 53
    with pytest.raises(EventsGone):
        next(changes)
    for number in range(54, 60):
        assert counter.increment.remote(1).result(SOON_S) == number
    after = await_status(island, is_whole)
    assert len(after.citizens) == len(before.citizens) == 3
    assert after.government is not None and after.government.number > 1_000_000
    assert precedes(before.republic, after.republic)
    await_names(name, survivor)
    kinds = [event.kind for event in island.events()]
    assert kinds[0] == "launched" and kinds.index("quorum_lost") < kinds.index("data_loss")

    kill(after.leader_pid)  # it is an island like any other
    assert counter.increment.remote(1).result(SOON_S) == 60
    island.settled(timeout_s=SOON_S)
    island.shutdown()
    replayed = [replay(path, up_to_torn=True) for path in records(tmp_path)]
    assert len(replayed) >= 3 + 3
    assert [each.difference for each in replayed] == [None] * len(replayed)


@pytest.mark.usefixtures("keeps_silent_citizens")
def test_a_client_is_told_if_a_recovery_has_lost_its_calls(name: str) -> None:
    """Only dead citizens have the client's last acknowledged calls. Its next call comes after
    those, and must not be applied without them."""
    island = launch(name)
    counter = island.counter("count")
    assert counter.increment.remote(1).result(SOON_S) == 1
    island.settled(timeout_s=SOON_S)
    pids = list(citizens(island).items())
    suspend(pids[2][1])  # the minority misses what follows
    for number in range(2, 12):
        assert counter.increment.remote(1).result(SOON_S) == number
    for _, pid in pids[:2]:
        os.kill(pid, signal.SIGKILL)
    os.kill(pids[2][1], signal.SIGCONT)
    await_lost(counter)
    left = prospect(name)
    assert [each.id for each in left.survivors] == [pids[2][0]]
    assert any("missing citizens" in loss for loss in left.losses)
    lost = counter.increment.remote(100)
    recover(name, accept_loss=True)
    # The suspended citizen has since received some of the messages in flight, but seldom all.
    kept = counter.value(timeout_s=SOON_S)
    assert 1 <= kept <= 11 or kept == 111
    if kept < 11:
        with pytest.raises(OutcomeUnknown):
            lost.result(SOON_S)
    else:
        kept = lost.result(SOON_S)
        assert kept == 111
    assert counter.increment.remote(1).result(SOON_S) == kept + 1


@pytest.mark.usefixtures("keeps_silent_citizens")
def test_the_most_advanced_survivor_is_the_heir(name: str) -> None:
    island = launch(name, 5)
    counter = island.counter("count")
    assert counter.increment.remote(1).result(SOON_S) == 1
    island.settled(timeout_s=SOON_S)
    pids = list(citizens(island).items())
    suspend(pids[4][1])
    for number in range(2, 12):
        assert counter.increment.remote(1).result(SOON_S) == number
    for _, pid in pids[:3]:
        os.kill(pid, signal.SIGKILL)
    os.kill(pids[4][1], signal.SIGCONT)
    await_lost(counter)
    done = recover(name, accept_loss=True)
    applied = {each.id: each.applied for each in done.survivors}
    assert applied.keys() == {pids[3][0], pids[4][0]}
    assert done.heir is not None
    assert applied[done.heir] == max(each for each in applied.values() if each is not None)
    value = counter.value(timeout_s=SOON_S)
    assert 1 <= value <= 11
    with contextlib.suppress(OutcomeUnknown):  # acknowledged calls of the session may be lost
        counter.increment.remote(0).result(SOON_S)
    assert counter.increment.remote(1).result(SOON_S) == value + 1
    assert len(await_status(island, is_whole).citizens) == 5


@pytest.fixture
def impatient(monkeypatch: pytest.MonkeyPatch) -> None:
    """Wait at most 4 s for a silent citizen."""
    monkeypatch.setattr(recovery, "ANSWER_TIMEOUT_S", 4.0)


@pytest.mark.usefixtures("impatient")
def test_a_silent_citizen_is_not_assumed_dead(name: str) -> None:
    island = launch(name)
    counter = island.counter("count")
    assert counter.increment.remote(1).result(SOON_S) == 1
    island.settled(timeout_s=SOON_S)
    pids = list(citizens(island).items())
    suspend(pids[2][1])
    os.kill(pids[0][1], signal.SIGKILL)
    try:
        await_lost(counter)
        found = prospect(name, timeout_s=5.0)
        assert found.silent == (pids[2][0],)
        with pytest.raises(RecoveryRefused, match=f"not known to be dead: {pids[2][0]}"):
            recover(name, accept_loss=True)
        done = recover(name, accept_loss=True, abandon_silent=True)
        assert [each.id for each in done.survivors] == [pids[1][0]]
    finally:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pids[2][1], signal.SIGCONT)
    # When it continues, it belongs to no island, and is ended.
    await_names(name, pids[2][0])
    assert counter.increment.remote(1).result(SOON_S) == 2
    assert pids[2][0] not in [citizen.id for citizen in island.status().citizens]


@pytest.mark.usefixtures("impatient")
def test_a_recovery_is_rejected_if_a_silent_citizen_returns_in_time(
    name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    island = launch(name)
    counter = island.counter("count")
    assert counter.increment.remote(1).result(SOON_S) == 1
    island.settled(timeout_s=SOON_S)
    before = island.status().republic
    pids = list(citizens(island).values())
    suspend(pids[2])
    os.kill(pids[0], signal.SIGKILL)

    def kill_relays(*arguments: Any) -> None:
        _kill_relays(*arguments)
        os.kill(pids[2], signal.SIGCONT)

    try:
        await_lost(counter)
        monkeypatch.setattr("paxos_ray.island.recovery._kill_relays", kill_relays)
        with pytest.raises(RecoveryRefused, match="a majority of the parliament is alive"):
            recover(name, accept_loss=True, abandon_silent=True)
    finally:
        os.kill(pids[2], signal.SIGCONT)
    assert counter.increment.remote(1).result(SOON_S) == 2
    assert await_status(island, is_whole).republic == before


def test_an_interrupted_recovery_can_be_repeated(
    name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    island = launch(name)
    counter = island.counter("count")
    assert counter.increment.remote(7).result(SOON_S) == 7
    island.settled(timeout_s=SOON_S)
    kill_but(island, 1)
    await_lost(counter)
    first = island.status(timeout_s=SOON_S).republic

    def end(*_: Any) -> None:
        raise KeyboardInterrupt

    for step in ("_retire", "copy_state", "start_coordinator"):
        with monkeypatch.context() as patch:
            patch.setattr(f"paxos_ray.island.recovery.{step}", end)
            with pytest.raises(KeyboardInterrupt):
                recover(name, accept_loss=True)
    assert recover(name).lives, "nothing was missing but a coordinator"
    again = paxos_ray.attach(name)
    assert again.counter("count").value(timeout_s=SOON_S) == 7
    status = await_status(again, is_whole)
    assert precedes(first, status.republic)
    assert len(status.citizens) == 3


@pytest.mark.filterwarnings("ignore:an island of one citizen")
def test_the_name_is_taken_during_a_recovery(name: str) -> None:
    with pytest.raises(UnknownIsland, match=f"no island named '{name}' on this cluster; known: "):
        recover(name, accept_loss=True)
    island = launch(name, 1)
    with marker(name):
        with pytest.raises(NameTaken, match="is being recovered"):
            launch(name, 1)
        with pytest.raises(RecoveryRefused, match="already"), marker(name):
            raise AssertionError
    assert island.counter("count").increment.remote(1).result(SOON_S) == 1


def test_a_retired_citizen_accepts_no_entries(name: str) -> None:
    island = launch(name)
    assert island.counter("count").increment.remote(1).result(SOON_S) == 1
    island.settled(timeout_s=SOON_S)
    members = find(name, NO_SECRET)
    for member in members:
        republic = member.citizen.testify.remote(None).get(SOON_S).identity.republic
        holdings = member.citizen.testify.remote(republic).get(SOON_S)
        assert holdings.retired
        assert holdings.register is None or holdings.register.entries
    tops = {m.id: m.citizen.testify.remote(None).get(SOON_S).top for m in members}
    late = island.counter("count").increment.remote(1)
    with pytest.raises(TimedOut):
        late.result(3.0)
    for member in members:
        assert member.citizen.testify.remote(None).get(SOON_S).top == tops[member.id]
    found: Prospect = recover(name, accept_loss=True)
    assert not found.missing
    (loss,) = found.losses  # although no citizen is missing
    assert "an earlier recovery" in loss
    assert late.result(SOON_S) == 2
