"""What the relays do for each other, and what they tell the operator. See `tests/virtual`."""

import asyncio

import pytest
from ray.exceptions import RayTaskError

from paxos_ray.coordinator.health import alarms_in, health_of
from paxos_ray.coordinator.membership import joining, placement
from paxos_ray.coordinator.relaying import quorum
from paxos_ray.coordinator.relaying.broken_links import BrokenLinks
from paxos_ray.core.government import Citizen
from paxos_ray.transport.peer import Peer
from paxos_ray.wire import calls
from paxos_ray.wire.codec import seal
from paxos_ray.wire.errors import NoQuorum, TimedOut
from paxos_ray.wire.events import from_rows
from paxos_ray.wire.requests import AskDeputy, ReadEvents
from paxos_ray.wire.settings import CITIZEN, COORDINATOR, DEPUTY, SECOND_DEPUTY
from paxos_ray.wire.signing import NO_SECRET
from tests.virtual.cluster import HEAD, HEALTH_CHECKS_S, Handle
from tests.virtual.faults import (
    assert_is_complete,
    keeps_serving,
    machines_by_role,
    repair,
)
from tests.virtual.island import NAME, play, run_in
from tests.virtual.network import address

pytestmark = pytest.mark.slow

ANY = 100  # governments


def cut(island, *roles):
    machines = machines_by_role(island)
    lost = [machines[role] for role in roles]
    for machine in lost:
        island.network.cut(machine)
    return lost


async def until(condition, limit_s=30.0):
    async with asyncio.timeout(limit_s):
        while not condition():  # noqa: ASYNC110
            await asyncio.sleep(0.05)


def citizen_actors(island):
    return {name for name in island.cluster.names if name.startswith(CITIZEN)}


async def alarm_kinds(island):
    return [alarm.kind for alarm in alarms_in(NAME, await island.report())]


# -- which relays there are -----------------------------------------------------------------------


@pytest.mark.parametrize(("citizens", "nodes", "seed"), [(3, 9, 2), (5, 9, 3), (7, 9, 4)])
def test_relays_start_on_voters_nodes_in_different_zones(citizens, nodes, seed):
    async def scenario(island):
        homes = island.relay_machines().values()
        assert len({*map(island.cluster.zone, homes)}) == len(homes) == min(3, citizens // 2 + 1)
        assert {*homes} <= {*island.voter_machines()}

    play(scenario, citizens, nodes, seed)


@pytest.mark.parametrize("nodes", [1, 2])
def test_there_is_no_second_deputy_without_the_nodes(nodes):
    async def scenario(island):
        assert [*island.relay_machines()] == [COORDINATOR, DEPUTY]

    play(scenario, 5, nodes)


@pytest.mark.parametrize("nodes", [1, 5])
def test_the_second_deputy_depends_on_where_the_citizens_run_now(nodes, monkeypatch):
    """A stored island's government still lists the nodes of the clusters that it ran on before."""

    def joined_earlier(id, properties, cookie):
        node = f"9-{id}" if nodes == 1 else "9-old"
        return Citizen(id=id, properties={**properties, "node": node}, cookie=cookie)

    async def scenario(island):
        assert (SECOND_DEPUTY in island.cluster.names) == (nodes > 1)
        island.cluster.names[COORDINATOR].process.freeze()
        await until(island.acting_machines)
        await asyncio.sleep(10.0)
        assert (SECOND_DEPUTY in island.cluster.names) == (nodes > 1)

    monkeypatch.setattr(joining, "Citizen", joined_earlier)
    play(scenario, 5, nodes)


def test_the_second_deputy_comes_and_goes_with_the_fifth_voter():
    async def scenario(island):
        await island.scale(5)
        await until(lambda: SECOND_DEPUTY in island.process_names())
        await asyncio.sleep(3.0)
        assert (await island.report()).second_deputy_release is not None
        await island.scale(3)
        await until(lambda: SECOND_DEPUTY not in island.process_names())
        assert SECOND_DEPUTY not in island.cluster.names
        assert (await island.report()).second_deputy_node is None

    play(scenario, 3, 5)


@pytest.mark.parametrize("is_relaying", [False, True])
def test_the_second_deputy_stops_once_the_coordinator_is_killed_for_good(is_relaying):
    """Earlier releases kill only the other two relays before the archive's last flush."""

    async def scenario(island):
        if is_relaying:
            await keeps_serving(island, ANY, cut(island, "coordinator", "deputy"), seconds=4.0)
        citizens = island.citizens().values()
        for name in (COORDINATOR, DEPUTY):
            island.cluster.kill(Handle(island.cluster.names[name].id))
        await asyncio.sleep(0.03)
        top = max(citizen.state.legislator.top for citizen in citizens)
        await asyncio.sleep(10.0)
        assert max(citizen.state.legislator.top for citizen in citizens) == top
        assert not island.relay_machines()

    play(scenario, 5, 5)


# -- an acting deputy -----------------------------------------------------------------------------


def test_a_deputy_that_was_already_relaying_adopts_the_latest_target():
    async def scenario(island):
        machines = machines_by_role(island)
        island.block(machines["spare1"], machines["coordinator"])  # this client wakes the deputy
        await asyncio.sleep(2.0)
        await island.scale(3)
        await until(lambda: len(citizen_actors(island)) == 3)
        await asyncio.sleep(3.0)
        lost = cut(island, "coordinator")
        await asyncio.sleep(20.0)
        assert len(citizen_actors(island)) == 4, "it replaces one citizen, not three"
        assert_is_complete(island, 3, lost)

    play(scenario, 5, 6)


def test_an_acting_deputy_leaves_surplus_citizens_to_the_coordinator():
    async def scenario(island):
        coordinator = island.cluster.names[COORDINATOR].process
        target = (await island.report()).progress.target.next(3)
        for citizen in island.citizens().values():  # the coordinator stalls just after a `scale`
            citizen.status.introduce(target)
        coordinator.freeze()
        await until(island.acting_machines)
        await asyncio.sleep(10.0)
        assert len(island.government.citizens) == len(citizen_actors(island)) == 5
        assert (await island.report(DEPUTY)).progress.target == target
        coordinator.end()
        await repair(island, 3, ANY)

    play(scenario, 5, 5)


def test_a_citizen_that_the_deputy_has_launched_joins_after_the_coordinator_returns():
    async def scenario(island):
        before = citizen_actors(island)
        lost = cut(island, "coordinator")
        await until(lambda: citizen_actors(island) - before)
        await repair(island, 3, ANY, lost)

    play(scenario, 3, 4)


def test_the_returning_coordinator_finds_a_citizen_whose_deputy_died_before_it_joined():
    async def scenario(island):
        before = citizen_actors(island)
        cut(island, "coordinator")
        await until(lambda: citizen_actors(island) - before)
        for name in (DEPUTY, SECOND_DEPUTY):
            island.cluster.kill(Handle(island.cluster.names[name].id))
        await repair(island, 3, ANY, lost=island.network.machines)

    play(scenario, 3, 4)


def test_a_coordinator_that_only_hung_finds_a_citizen_whose_deputy_died_before_it_joined():
    async def scenario(island):
        before, coordinator = citizen_actors(island), island.cluster.names[COORDINATOR].process
        coordinator.freeze()
        await until(island.acting_machines)
        island.cluster.names[CITIZEN + island.government.parliament[-1]].process.end()
        await until(lambda: citizen_actors(island) - before)
        island.cluster.names[DEPUTY].process.end()
        coordinator.thaw()
        await repair(island, 3, ANY, lost=island.network.machines)

    play(scenario, 3, 4)


def test_a_coordinator_does_not_stop_its_newcomers_once_the_deputy_has_added_them():
    """The coordinator reaches only the head, so it can still have Ray kill them."""

    async def scenario(island):
        before, home = citizen_actors(island), machines_by_role(island)["coordinator"]
        await island.scale(5)
        await until(lambda: len(citizen_actors(island) - before) == 2)
        newcomers = citizen_actors(island) - before
        for machine in {*island.network.machines[1:]} - {home}:
            island.block(home, machine)
        await asyncio.sleep(15.0)
        assert newcomers <= citizen_actors(island)
        assert newcomers <= {CITIZEN + id for id in island.government.citizens}
        await repair(island, 5, ANY, lost=island.network.machines)

    play(scenario, 3, 6)


def test_the_second_deputy_takes_over_from_an_acting_one_that_hangs():
    async def scenario(island):
        machines = machines_by_role(island)
        lost = cut(island, "coordinator")
        await until(island.acting_machines)
        assert island.acting_machines() == [machines["deputy"]]
        first = island.cluster.names[DEPUTY].process
        first.freeze()
        await until(lambda: machines["second"] in island.acting_machines(), 5.0)
        first.thaw()
        await until(lambda: island.acting_machines() == [machines["second"]], 1.0)
        await keeps_serving(island, ANY, lost, seconds=5.0)

    play(scenario, 5, 5)


def test_constituents_cannot_outvote_the_lease_of_an_acting_deputy():
    """The acting deputy tells the other one who the citizens are, but not which of them vote."""

    async def scenario(island):
        await keeps_serving(island, ANY, cut(island, "coordinator"), seconds=30.0)
        assert SECOND_DEPUTY in island.process_names()

    play(scenario, 7, 8, parliament_size=3)


@pytest.mark.parametrize("supervisor", ["coordinator", "deputy"])
def test_a_replacement_whose_node_is_lost_while_it_starts_is_launched_elsewhere(supervisor):
    async def scenario(island):
        before = citizen_actors(island)
        lost = cut(island, "voter1" if supervisor == "coordinator" else "coordinator")
        await until(lambda: citizen_actors(island) - before)
        (name,) = citizen_actors(island) - before
        lost.append(island.cluster.names[name].node.machine)
        island.network.cut(lost[1])
        await keeps_serving(island, ANY, lost, seconds=15.0)
        assert_is_complete(island, 3, lost)

    play(scenario, 3, 5)


def test_two_of_three_voters_share_a_node_only_once_ray_has_given_up_the_third():
    async def scenario(island):
        before = citizen_actors(island)
        lost = cut(island, "coordinator")
        await keeps_serving(island, ANY, lost, seconds=HEALTH_CHECKS_S - 5.0)
        assert citizen_actors(island) == before
        await keeps_serving(island, ANY, lost, seconds=25.0)
        assert_is_complete(island, 3, lost)
        await repair(island, 3, ANY, lost)

    play(scenario, 3, 3)


# -- clients --------------------------------------------------------------------------------------


def test_calls_return_from_a_lost_deputy_to_a_coordinator_that_only_paused():
    async def scenario(island):
        lost = cut(island, "deputy")
        await asyncio.sleep(1.0)
        since, coordinator = island.clock(), island.cluster.names[COORDINATOR].process
        coordinator.freeze()
        await asyncio.sleep(1.0)
        coordinator.thaw()
        await asyncio.sleep(5.0)
        assert island.longest_wait_s(since, lost) < 1.5

    play(scenario, 3, 4)


def test_earlier_outages_do_not_slow_down_a_failover():
    async def scenario(island):
        for role in ("coordinator", "majority", "deputy", "coordinator"):
            machines = {**machines_by_role(island), "majority": island.voter_machines()[1]}
            since, lost = island.clock(), [machines[role]]
            island.network.cut(machines[role])
            await keeps_serving(island, ANY, lost)
            assert island.longest_wait_s(since, lost) < 1.0
            await repair(island, 3, ANY, lost)

    play(scenario, 3, 3)


def test_clients_leave_a_coordinator_that_they_reach_but_the_voters_do_not():
    async def scenario(island):
        machines = machines_by_role(island)
        for role in ("deputy", "voter1"):
            island.block(machines["coordinator"], machines[role])
        await keeps_serving(island, 10, [machines["coordinator"]])
        assert island.longest_wait_s(island.clock() - 10.0, [machines["coordinator"]]) < 0.5

    play(scenario, 3, 3)


@pytest.mark.parametrize("role", ["deputy", "spare1"])
def test_a_client_that_cannot_reach_the_coordinator_still_finds_the_voters(role):
    """Large values, log streams and gateways need these queries."""

    async def scenario(island):
        machines = machines_by_role(island)
        island.block(machines[role], machines["coordinator"])
        await keeps_serving(island, ANY)
        writer = island.writers[machines[role]]

        def ask(query):
            return run_in(writer.process, lambda: writer.client.link.ask_deputy(query, limit_s=2))

        assert not island.acting_machines()
        assert await ask(calls.read(seal([]))) is not None
        assert (await ask(calls.progress())).government == island.government
        assert await ask(calls.progress(-1, 0.0)) is None, "only the coordinator knows the rest"

    play(scenario, 3, 4)


def test_an_idle_deputy_names_the_voters_and_is_idle_again_afterward():
    async def scenario(island):
        query = AskDeputy(method="progress", arguments=())
        progress = await island.call(DEPUTY, lambda peer: peer.request(query))
        assert {*progress.living} == {*island.government.parliament} and not progress.shaped
        await until(lambda: island.cluster.names[DEPUTY].instance._relay is None)

    play(scenario, 3, 3)


# -- the status and the events --------------------------------------------------------------------


def test_a_broken_link_is_named_instead_of_the_replica_behind_it():
    async def scenario(island):
        machines = machines_by_role(island)
        ends = machines["coordinator"], machines["deputy"]
        before = citizen_actors(island)
        island.block(*ends)
        await keeps_serving(island, 8)
        health, reason = health_of(NAME, await island.report())
        assert health == "degraded" and all(address(end) in reason for end in ends), reason
        assert await alarm_kinds(island) == ["link_broken"]
        assert await island.events("link")
        assert citizen_actors(island) == before, "there is no spare node"
        assert island.relay_machines()[SECOND_DEPUTY] == machines["voter1"], "both ends reach it"
        await repair(island, 3, ANY)

    play(scenario, 3, 3)


def test_no_citizen_moves_while_the_coordinators_node_must_be_avoided(monkeypatch):
    """A real broken link leaves all seats filled and a citizen misplaced only by chance."""

    async def scenario(island):
        before = {*island.government.citizens}
        misplaced = [*island.government.citizens][-1]

        def move(_, homes, *__):
            return misplaced if misplaced in homes else None

        monkeypatch.setattr(placement, "move", move)
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(BrokenLinks, "separates_relays", True)
            await keeps_serving(island, 0, seconds=10.0)
            assert {*island.citizens()} == before
        await until(lambda: misplaced not in island.government.citizens)

    play(scenario, 5, 6)


def test_a_lost_node_is_not_mistaken_for_a_broken_link():
    async def scenario(island):
        await keeps_serving(island, ANY, cut(island, "deputy"), seconds=15.0)
        assert not await island.events("link") and await alarm_kinds(island) == []
        assert len(await island.events("deputy_lost")) == 1

    play(scenario, 3, 3)


def test_repeated_elections_raise_an_alarm_until_they_stop():
    async def scenario(island):
        for _ in range(12):
            leader = island.cluster.names[CITIZEN + island.government.leader].process
            leader.freeze()
            await asyncio.sleep(1.5)
            leader.thaw()
            await asyncio.sleep(0.5)
        assert await alarm_kinds(island) == ["government_unstable"]
        await asyncio.sleep(15.0)
        assert await alarm_kinds(island) == []

    play(scenario, 3, 3)


def test_an_isolated_coordinator_does_not_claim_that_writes_paused():
    async def scenario(island):
        lost = cut(island, "coordinator")
        await keeps_serving(island, ANY, lost)
        await repair(island, 3, ANY, lost)
        pauses = await island.events("pause")
        assert max(event.pause_s or 0.0 for event in pauses) < 4.0
        assert any("continued through the deputy" in event.text for event in pauses)
        assert not any("head is down" in event.text for event in await island.events("alarm"))

    play(scenario, 3, 3)


@pytest.mark.parametrize("seconds", [25.0, 2 * HEALTH_CHECKS_S])
@pytest.mark.parametrize(("citizens", "delay_s"), [(3, 25.0), (5, 0.0)])
def test_two_isolated_relays_leave_no_outage_on_record(citizens, delay_s, seconds):
    async def scenario(island):
        deputy = machines_by_role(island)["deputy"]
        lost = cut(island, "coordinator")
        await asyncio.sleep(delay_s)
        island.network.cut(deputy)
        await keeps_serving(island, ANY, [*lost, deputy], seconds=seconds)
        await repair(island, citizens, ANY, [*lost, deputy])
        assert not await island.events("down")
        assert "error" not in [event.severity for event in await island.events("quorum_lost")]
        assert max(event.pause_s or 0.0 for event in await island.events("pause")) < 6.0
        assert not any("head is down" in event.text for event in await island.events("alarm"))

    play(scenario, citizens, 5)


def test_the_only_client_of_a_deputy_learns_that_there_is_no_majority(monkeypatch):
    """Between that client's attempts, the deputy has no call, but must remember the outage."""
    monkeypatch.setattr(quorum, "GRACE_S", quorum.RESTART_GRACE_S)  # as on a stored island

    async def scenario(island):
        for writer in island.writers.values():
            writer.process.end()
        for id in island.government.majority:
            island.cluster.names[CITIZEN + id].process.freeze()
        errors = []

        async def retry_read():
            deputy = Peer(Handle(island.cluster.names[DEPUTY].id), NO_SECRET)
            for _ in range(3):
                with pytest.raises(RayTaskError) as caught:
                    await deputy.read.remote(seal([]))
                errors.append(caught.value.cause)
                await asyncio.sleep(1.5)

        await run_in(island.cluster.start_process(HEAD), retry_read)
        assert isinstance(errors[0], TimedOut) and isinstance(errors[-1], NoQuorum), errors

    play(scenario, 3, 3)


@pytest.mark.parametrize("role", ["deputy", "spare1"])
def test_a_client_that_cannot_reach_the_coordinator_still_gets_its_report(role):
    async def scenario(island):
        machines = machines_by_role(island)
        island.block(machines[role], machines["coordinator"])
        await keeps_serving(island, ANY)
        writer = island.writers[machines[role]]

        def ask(query):
            return run_in(writer.process, lambda: writer.client.link.ask_deputy(query, limit_s=5))

        report, expected = await ask(calls.survey(False, 2.0)), await island.report()
        assert (report.node, report.broken_links) == (expected.node, expected.broken_links)
        assert from_rows(await ask(calls.request(*ReadEvents().plain())))
        assert await ask(calls.survey(True, 2.0)) is None, "digests are too expensive to repeat"

    play(scenario, 3, 4)


@pytest.mark.parametrize("fault", ["stall", "restart", "loss"])
def test_planned_growth_is_an_incident_only_if_a_replica_is_lost(fault, monkeypatch):
    async def scenario(island):
        monkeypatch.setattr("tests.virtual.cluster.START_S", 25.0)
        await island.scale(5)
        coordinator = island.cluster.names[COORDINATOR].process
        if fault == "loss":
            island.cluster.names[CITIZEN + island.government.parliament[-1]].process.end()
        elif fault == "restart":
            await asyncio.sleep(1.0)
            with monkeypatch.context() as patch:
                patch.setattr("tests.virtual.cluster.START_S", 1.5)
                coordinator.end()
                await until(lambda: coordinator.actor.restarts)
        else:
            coordinator.freeze()
            await asyncio.sleep(4.0)
            coordinator.thaw()
        await asyncio.sleep(17.0)
        health, reason = health_of(NAME, await island.report())
        assert health == "degraded"
        assert (reason == "It is growing as planned: 3 of 5 replicas are ready.") != (
            fault == "loss"
        ), reason
        assert bool(await island.events("degraded")) == (fault == "loss")
        assert fault == "loss" or await island.events("deputy")

    play(scenario, 3, 5)


def test_a_pause_without_any_relay_is_recorded_once():
    async def scenario(island):
        relays = [island.cluster.names[name].process for name in (COORDINATOR, DEPUTY)]
        for process in relays:
            process.freeze()
        await asyncio.sleep(20.0)
        for process in relays:
            process.end()
        await asyncio.sleep(20.0)
        (pause,) = [event for event in await island.events("pause") if (event.pause_s or 0) > 4]
        assert pause.pause_s == pytest.approx(21.5, abs=1.5)

    play(scenario, 3, 3)
