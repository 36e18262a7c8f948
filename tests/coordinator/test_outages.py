"""What the status says and advises while Ray's head or a majority of the voters is lost."""

import asyncio
import threading
from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from paxos_ray.cli.commands.islands import _why_unsafe
from paxos_ray.cli.output.status_table import cells_of, status_json, usage_of
from paxos_ray.cli.ui.incidents import safety_of
from paxos_ray.cli.ui.picture import nodes_of
from paxos_ray.coordinator import survey
from paxos_ray.coordinator.health import alarms_in
from paxos_ray.coordinator.maintenance import hosts
from paxos_ray.coordinator.membership import nodes as nodes_module
from paxos_ray.coordinator.membership.nodes import HEAD_TIMEOUT_S, Nodes
from paxos_ray.coordinator.membership.placement import Needs
from paxos_ray.coordinator.relaying import quorum
from paxos_ray.coordinator.relaying.members import Member
from paxos_ray.core.government import Citizen
from paxos_ray.durable.activity import STALL_S
from paxos_ray.island.status import status_from_report
from paxos_ray.transport import hosts as host_peers
from paxos_ray.wire.reports import IslandReport
from paxos_ray.wire.settings import Settings
from tests.coordinator.reports import GOVERNMENT, NODES, report
from tests.durable.group_summary import SUMMARY
from tests.support.soon import SOON_S, until_async

GROUP = {"carts": {**SUMMARY, "hosts": [("h-1", 2, "node", 17, 128)]}}


def spread(answering: str = "abc", **fields) -> IslandReport:
    """A report in which each citizen has its own node, which has its name."""
    given = report(answering, **fields)
    citizens = tuple(each._replace(node=each.id) for each in given.citizen_reports)
    return replace(given, citizen_reports=citizens)


def without_head(given: IslandReport) -> IslandReport:
    return replace(given, head_silent_s=12.0)


def text_of(kind: str, given: IslandReport) -> str:
    (text,) = [alarm.text for alarm in alarms_in("shop", given) if alarm.kind == kind]
    return text


# -- the head -------------------------------------------------------------------------------------


@pytest.fixture
def nodes(monkeypatch):
    """`Nodes` with a clock that the test sets."""
    monkeypatch.setattr("ray.get_runtime_context", lambda: Mock(get_node_id=lambda: "here"))
    clock = Mock(return_value=0.0)
    return Nodes("shop", Needs(), clock), clock


@pytest.mark.parametrize("fails", [False, True], ids=["hangs", "fails"])
def test_the_head_is_silent_from_the_first_unanswered_request(nodes, monkeypatch, fails):
    (tracker, clock), is_up = nodes, threading.Event()

    def living_nodes():
        if not is_up.wait(0 if fails else SOON_S):
            raise OSError("no connection")
        return list(NODES)

    async def scenario():
        tracker.update(list(NODES))
        clock.return_value = 100.0
        assert (tracker.head_silent_s, tracker.head_up_s) == (0, 100)
        requests = []
        for waited_s in (HEAD_TIMEOUT_S - 1, HEAD_TIMEOUT_S):
            assert not tracker.head_silent_s
            requests.append(asyncio.ensure_future(tracker.refresh()))
            await asyncio.sleep(0)
            clock.return_value = 100 + waited_s
        assert (tracker.head_silent_s, tracker.head_up_s) == (HEAD_TIMEOUT_S, 0)
        is_up.set()
        await asyncio.gather(tracker.refresh(), *requests)
        clock.return_value += 20
        assert (tracker.head_silent_s, tracker.head_up_s) == (0, 20)

    monkeypatch.setattr(nodes_module, "living_nodes", living_nodes)
    asyncio.run(scenario())


@pytest.mark.parametrize(
    ("answering", "health"), [("abc", "degraded"), ("ab", "degraded"), ("a", "down")]
)
def test_the_status_says_that_the_head_is_down(answering, health):
    status = status_from_report("shop", without_head(spread(answering)))
    assert status.health == health and "head is down" in status.health_reason
    assert ("no majority" in status.health_reason) == (health == "down")
    assert status.alarm_kinds == ("head_unreachable",) and "12 s" in status.alarms[0]


def test_no_node_is_safe_to_remove_without_the_head():
    given = replace(spread(), nodes=tuple(NODES[0]._replace(id=id) for id in "abc"))
    given = replace(given, node="a")
    assert _why_unsafe(status_from_report("shop", given)) is None
    assert "head is down" in _why_unsafe(status_from_report("shop", without_head(given)))


def test_a_host_that_could_not_be_asked_is_not_silent(monkeypatch):
    clock, tracker = Mock(return_value=0), SimpleNamespace(head_up_s=0.0)
    monkeypatch.setattr(hosts, "time", Mock(monotonic=clock))
    supervisor = hosts.HostSupervisor(Mock(majority_s=1000), Mock(nodes=tracker))
    supervisor._answered_at["never asked"] = 0
    supervisor._note_answer("blocked", ())
    clock.return_value = 100
    assert supervisor.silent_hosts() == {"blocked": 100}
    tracker.head_up_s = STALL_S
    assert supervisor.silent_hosts() == {"blocked": 100, "never asked": STALL_S}


def test_a_host_is_not_silent_while_its_relay_is_cut_off(monkeypatch):
    clock, router = Mock(return_value=0), Mock(majority_s=0.5)
    monkeypatch.setattr(hosts, "time", Mock(monotonic=clock))
    supervisor = hosts.HostSupervisor(router, Mock())
    supervisor._note_answer("healthy", ())
    clock.return_value = 100
    assert supervisor.silent_hosts() == {}
    router.majority_s = STALL_S
    assert supervisor.silent_hosts() == {"healthy": STALL_S}


def test_a_deputy_watches_the_hosts_that_it_was_briefed_on_without_the_head(monkeypatch):
    router, actor = Mock(), Mock()
    monkeypatch.setattr(host_peers, "named", lambda *_: actor)
    monkeypatch.setattr(host_peers, "call_ray", Mock())
    monkeypatch.setattr(host_peers, "HostPeer", lambda actor, _: Mock(actor=actor))
    monkeypatch.setattr(hosts, "find_named", Mock(side_effect=OSError("the head is down")))

    async def scenario():
        known = host_peers.relayed_hosts(router.island, router.credentials)
        known.expect(["h-1"])
        await until_async(lambda: known.actor_of("h-1"))
        supervisor = hosts.HostSupervisor(router, Mock())
        supervisor._watch, supervisor._ask = AsyncMock(), AsyncMock()
        await supervisor._keep("carts", "h-1", 1, has_joined=True)
        assert supervisor._watch.call_args.args[:3] == ("carts", "h-1", actor)
        known.expect([])
        assert known.actor_of("h-1") is None

    asyncio.run(scenario())


def test_a_deputy_without_a_node_list_reports_the_nodes_that_respond(monkeypatch):
    monkeypatch.setattr("ray.util.get_node_ip_address", lambda: "10.0.0.9")
    tracker = Mock(all=[], here="here", head_silent_s=12.0)
    supervisor = hosts.HostSupervisor(Mock(), Mock())
    supervisor._homes = {"h-1": ("carts", "of a host"), "h-2": ("carts", "lost")}
    supervisor._joined, supervisor.addresses = {"h-1", "h-2"}, {"h-1": ("10.0.0.8", 1)}
    found = survey._living_nodes(tracker, supervisor, spread("ab").citizen_reports)
    assert {node.id for node in found} == {"here", "of a host", "a", "b"}


# -- advice ---------------------------------------------------------------------------------------


def test_a_blocked_host_is_not_to_be_killed_without_the_head():
    given = replace(report(stores=GROUP), silent_hosts={"h-1": 40})
    assert "kill it" in text_of("host_unresponsive", given)
    assert "kill" not in text_of("host_unresponsive", without_head(given))


@pytest.mark.parametrize(
    ("kind", "fields"),
    [
        ("replica_slow", {"slow_citizens": (("b", "b", "its disk is slow"),)}),
        ("replica_distant", {"slow_citizens": (("b", "b", "it is far away", True),)}),
        ("coordinator_distant", {"distance": "far", "node": "b"}),
    ],
)
def test_a_node_is_to_be_drained_only_if_the_island_can_lose_it(kind, fields):
    assert "drain the node" in text_of(kind, replace(spread(), **fields))
    on_one_node = report(node="b")
    for given in (without_head(spread()), spread("ab"), on_one_node):
        text = text_of(kind, replace(given, **fields))
        assert "drain" not in text and "Keep the node running" in text


def test_a_renewal_is_advised_only_while_it_can_succeed():
    fields = {"scrub_pending_s": 1e6, "scrub_problem": "Run renew", "lacks_page_sums": True}
    alone = replace(spread(**fields), citizen_reports=spread("a", **fields).citizen_reports)
    whole = replace(alone, citizen_reports=(*alone.citizen_reports, *spread("bc").citizen_reports))
    assert text_of("scrub_overdue", whole).endswith("Run renew")
    assert "while a voter is missing" in text_of("scrub_overdue", alone)
    assert "head back first" in text_of("scrub_overdue", without_head(whole))
    notes = usage_of(status_from_report("shop", without_head(whole)), "a")
    assert any(note.endswith("renew` once the island is healthy") for note in notes)


# -- a lost majority ------------------------------------------------------------------------------

STORED = Settings(storage="/data/shop")
RECOVER = "`paxos-ray recover shop --dry-run`"


def with_dead(answering: str, dead: str, settings: Settings = STORED) -> IslandReport:
    given = spread(answering)
    progress = replace(given.progress, settings=settings)
    return replace(given, progress=progress, dead_citizens=tuple(dead))


def member(id: str, **fields) -> Member:
    return Member(id, SimpleNamespace(_actor_id=id.encode()), **fields)


@pytest.mark.parametrize(
    ("answering", "dead", "settings", "said", "unsaid"),
    [
        ("a", "", STORED, ["may still be running"], ["recover", "dead"]),
        ("a", "b", Settings(), ["dead", "may still be running"], ["recover"]),
        ("a", "bc", STORED, ["nothing is lost", "gone for good", RECOVER], ["not responding"]),
        ("a", "bc", replace(STORED, storage_sync=False), [RECOVER], ["nothing is lost"]),
        ("a", "bc", Settings(), ["cannot return", RECOVER], ["machines"]),
        ("", "abc", STORED, ["nothing is lost", "backup"], ["recover"]),
        ("", "abc", Settings(), ["backup"], ["recover", "machines"]),
    ],
)
def test_the_reason_and_the_error_say_what_to_do(answering, dead, settings, said, unsaid):
    status = status_from_report("shop", with_dead(answering, dead, settings))
    members = {
        id: member(id, dead=id in dead, hung_at=None if id in answering else 0.0) for id in "abc"
    }
    watch = quorum.Quorum("shop", settings)
    watch.check(GOVERNMENT, members, 0.0)
    for text in (status.health_reason, str(watch.check(GOVERNMENT, members, 100.0))):
        assert all(words in text for words in said), text
        assert not any(words in text for words in unsaid), text
    assert status.health == "down"
    assert ("recover" in safety_of(status, [], 0.0).text) == (RECOVER in said)


def test_dead_and_silent_voters_are_told_apart():
    status = status_from_report("shop", with_dead("a", "b"))
    assert "1 of 3 voters dead, and 1 more is not responding" in status.health_reason
    shown = [(each["alive"], each["dead"]) for each in status_json(status)["citizens"]]
    assert shown == [(True, False), (False, True), (False, False)]
    assert [cells_of(each, status)[2] for each in status.citizens[1:]] == ["dead", "silent"]
    drawn = {each.id: each for node in nodes_of(status, [], [], 0.0) for each in node.members}
    assert [drawn[id].state for id in "abc"] == ["serving", "died", "silent"]
    assert "c is dead" in status_from_report("shop", with_dead("ab", "c")).health_reason


def test_the_status_names_the_machine_of_a_dead_voter():
    given = with_dead("a", "bc")
    government = given.progress.government
    lost = Citizen(id="b", properties={"node": "gone", "address": "10.0.0.7"}, cookie="b")
    government = government.model_copy(update={"citizens": {**government.citizens, "b": lost}})
    given = replace(given, progress=replace(given.progress, government=government))
    status = status_from_report("shop", given)
    assert cells_of(status.citizens[1], status)[2:4] == ("dead", "10.0.0.7")


def test_a_restarted_coordinator_counts_only_the_citizens_that_ray_has_answered_for():
    assert quorum.dead_citizens(GOVERNMENT, {"a": member("a")}, unknown=("c",)) == ("b",)


@pytest.mark.parametrize(
    ("is_restarted", "members", "has_lost_all"),
    [(True, {}, True), (False, {}, False), (True, {"a": member("a", hung_at=0.0)}, False)],
    ids=["all dead", "launching", "silent"],
)
def test_a_coordinator_without_citizens_says_why(is_restarted, members, has_lost_all, monkeypatch):
    monkeypatch.setattr(survey, "was_restarted", lambda: is_restarted)
    found = asyncio.run(survey._has_lost_all(Mock(members=members), Mock(head_silent_s=0.0)))
    given = replace(with_dead("", ""), has_lost_all_citizens=found)
    given = replace(given, progress=replace(given.progress, government=None))
    assert ("all replicas dead" in status_from_report("shop", given).health_reason) == has_lost_all


def test_a_voter_that_ray_cannot_restart_is_dead_until_it_has_a_process(monkeypatch):
    record = Mock(has_lost_process=False)
    monkeypatch.setattr(quorum, "actor_record", ask := AsyncMock(return_value=record))
    members = {"a": member("a"), "b": member("b", hung_at=0.0), "c": member("c")}

    async def scenario():
        checks = quorum.DeathChecks(members)
        for record.has_lost_process, dead in ((False, ()), (True, ("b",)), (False, ())):
            checks.sweep()
            await asyncio.sleep(0)
            assert quorum.dead_citizens(GOVERNMENT, members, ()) == dead
        assert {call.args[0]._actor_id for call in ask.call_args_list} == {b"b"}

    asyncio.run(scenario())
