"""The health of an island, and the events that follow from the coordinator's surveys."""

import time
from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import pytest

from paxos_ray import HostActivity, IslandEvent, MethodStats, RunningTurn
from paxos_ray.cli.output.status_table import has_stopped
from paxos_ray.cli.ui.incidents import incidents_in
from paxos_ray.coordinator.health import alarms_in, health_of
from paxos_ray.coordinator.maintenance.host_losses import HostEvents
from paxos_ray.coordinator.maintenance.metrics import Totals, turn_readings
from paxos_ray.coordinator.maintenance.survey_events import SurveyEvents
from paxos_ray.coordinator.relaying.event_log import EventLog
from paxos_ray.island.status import status_from_report
from paxos_ray.machines.actors.schema.run_rows import RunRecord
from paxos_ray.wire.reports import IslandReport
from paxos_ray.wire.settings import Settings, TargetSize
from tests.coordinator.reports import GOVERNMENT, NODES, report
from tests.durable.group_summary import BACKLOG, SUMMARY


def with_dead(count: int) -> IslandReport:
    return report(stores={"": {**BACKLOG, "dead": count}})


def with_turn(age_s: float, waiting: int, host: str = "h-1") -> IslandReport:
    turn, methods = RunningTurn("ann", "pay", age_s, "", waiting), {"add": MethodStats(5, 1, 2.0)}
    activity = HostActivity(1, (turn,), 0, 0, 0, methods, "", False)
    given = report(stores={"carts": {**SUMMARY, "hosts": [(host, 2, "node", 17, 128)]}})
    return replace(given, host_activity={host: activity.plain()})


@pytest.mark.parametrize(
    ("given", "health", "reason"),
    [
        (report(), "healthy", "All 3 replicas are responding, and a is the leader."),
        (report("ab"), "degraded", "Replica c is not responding"),
        (report(wanted=5), "degraded", "3 of 5 replicas"),
        (with_dead(1), "degraded", "1 message to objects is dead"),
        (replace(report(), lost_values=2), "degraded", "2 large values"),
        (report(stores={"carts": {**SUMMARY, "wanted": 2}}), "degraded", "1 of 2 hosts"),
        (with_turn(99, 0), "healthy", ""),
        (with_turn(1, 2), "healthy", ""),
        (with_turn(99, 2), "degraded", "carts['ann'] has been running for 99 s"),
        (replace(with_turn(1, 0), silent_hosts={"h-1": 40}), "degraded", "not responded for 40 s"),
        (report(quota_bytes=100, state_bytes=79, object_bytes={}), "healthy", ""),
        (report(quota_bytes=100, state_bytes=80, object_bytes={}), "degraded", "uses 80 bytes"),
        (report(quota_bytes=100, is_full=True), "degraded", "The island is full"),
        (report(memory_bytes=1000, free_memory_bytes=3000), "healthy", ""),
        (report(memory_bytes=1000, free_memory_bytes=2000), "degraded", "citizens use 3.0 kB"),
        (report(disk_bytes=1000, free_disk_bytes=200, storage_bytes=260), "healthy", ""),
        (report(disk_bytes=1000, free_disk_bytes=199, storage_bytes=260), "degraded", "use 780"),
        (report(disk_bytes=1000, free_disk_bytes=80, storage_bytes=10), "healthy", ""),
        (report(disk_bytes=1000, free_disk_bytes=79, storage_bytes=10), "degraded", "nearly full"),
        (report(storage_bytes=10**12), "healthy", ""),  # an older release
        (report("bc"), "down", "The leader a is not responding"),
        (report("a"), "down", "2 of 3 voters are not responding"),
        (report(stuck_s=6.0, stuck_method="M.m", stuck_object="m"), "down", "has not returned"),
        (replace(report(), writes_held="writes wait"), "down", "The disks are full"),
        (replace(report(), stalled_s=1.0), "healthy", "a is the leader"),
        (replace(report(), stalled_s=9.0), "down", "none has been committed for 9 s"),
    ],
)
def test_health(given: IslandReport, health: str, reason: str) -> None:
    found = health_of("shop", given)
    assert found[0] == health and reason in found[1]


@pytest.mark.parametrize("government", [GOVERNMENT, None])
@pytest.mark.parametrize(
    ("given", "more"),
    [
        (report(), ""),
        (replace(report(), lost_values=2), " It has lost 2 large values."),
        (with_dead(1), " 1 message to objects is dead."),
    ],
)
def test_a_stop_hides_no_other_reason(given: IslandReport, more: str, government: Any) -> None:
    given = replace(given, is_visited=True, progress=replace(given.progress, government=government))
    stop = "No program is running the island, so its runs and timers are waiting."
    assert health_of("shop", given) == ("degraded", stop + more)


@pytest.mark.parametrize("is_visited", [False, True])
def test_a_stop_is_recognized_whatever_its_wording(is_visited: bool) -> None:
    status = status_from_report("shop", replace(report(), is_visited=is_visited))
    assert has_stopped(replace(status, health_reason="Other words.")) == is_visited


class Scene:
    def __init__(self, *earlier: IslandEvent) -> None:
        self.now = 0.0
        self.log = EventLog("shop", Settings(), {})
        self.log.merge(earlier)
        self.events = SurveyEvents("shop", self.log, lambda: None, lambda: self.now)
        self.events.resume()
        self.events.ready.set()

    def show(self, given: IslandReport, seconds: int) -> list[str]:
        """Report this every second. Returns the kinds of the new events."""
        mark = self.log.known.mark
        for _ in range(seconds):
            self.now += 1
            self.events.on_report(given)
        return [event.kind for event in self.log.known.since(mark)]


def test_an_alarm_is_raised_and_cleared_once_however_it_changes_or_flaps() -> None:
    scene = Scene()
    assert scene.show(report(), 2) == ["healthy"]
    assert scene.show(with_dead(1), 2) + scene.show(report(), 1) == [], "it was too short"
    assert scene.show(with_dead(1), 20) == ["alarm", "degraded"]
    for count in range(2, 9):
        assert scene.show(report(), 5) + scene.show(with_dead(count), 5) == []
    assert scene.show(report(), 20) == ["alarm_ended", "healthy"]


def test_the_island_is_not_recorded_as_healthy_while_a_report_lists_a_dead_host() -> None:
    died = IslandEvent(time.time() - 5, "host_died", "warning", "A host died.", subject="h-1")
    scene = Scene(died)
    assert scene.show(with_turn(1, 0, host="h-1"), 3) == []
    assert scene.show(with_turn(1, 0, host="h-2"), 3) == ["healthy"]


def with_failures(count: int) -> IslandReport:
    run = RunRecord("sann", "r", 1, "pay", b"", 0, 0, "failed", "ValueError: declined")
    failed = {"failures": count, "runs": {"failed": count}, "stuck": [tuple(run)]}
    return report(stores={"carts": {**SUMMARY, **failed}})


def test_failed_runs_raise_an_alarm_and_leave_the_island_healthy() -> None:
    assert [alarm.kind for alarm in alarms_in("shop", with_failures(1))] == ["run_failed"]
    assert health_of("shop", with_failures(1))[0] == "healthy"
    scene = Scene()
    assert scene.show(with_failures(1), 20) == ["healthy", "runs_failed"]
    assert incidents_in(scene.log.known.events) == []
    assert scene.show(replace(with_failures(1), lost_values=1), 20) == ["degraded"]
    assert scene.show(with_failures(1), 20) == ["healthy"]


@pytest.mark.parametrize(("is_embedded", "option"), [(True, " --address /state"), (False, "")])
def test_the_command_that_lists_failed_runs_finds_the_island(
    is_embedded: bool, option: str
) -> None:
    scene, given = Scene(), with_failures(1)
    progress = replace(given.progress, settings=Settings(storage="/state/shop"))
    scene.show(replace(given, progress=progress, is_embedded=is_embedded), 1)
    (event,) = (each for each in scene.log.known.events if each.kind == "runs_failed")
    assert f"`paxos-ray runs ls shop carts --state failed{option}`" in event.text


def test_later_failures_are_aggregated_into_a_few_events() -> None:
    scene = Scene()
    scene.show(with_failures(1), 2)
    assert scene.show(with_failures(2_501), 50) + scene.show(report(""), 2) == []
    assert scene.show(with_failures(2_501), 10) == ["runs_failed"]
    text = scene.log.known.events[-1].text
    assert (
        "2,500 run failures" in text and "2,501 in total" in text and "ValueError: declined" in text
    )
    assert "One of the remaining failed runs is 'r'" in text, (
        "an older one may have failed after it"
    )
    kinds = []
    for minute in range(120):
        scene.now += 59
        kinds += scene.show(with_failures(3_000 + minute), 1)
    assert kinds == ["runs_failed"] * 5
    successor = Scene(*scene.log.known.events)
    assert successor.show(with_failures(4_000), 2) == []
    assert successor.show(with_failures(4_001), 2) == ["runs_failed"]


def test_the_failure_counter_does_not_drop_while_no_citizen_responds() -> None:
    totals = Totals()
    for given in (with_failures(7), report("")):
        assert ("run_failures_total", ("carts",), 7) in turn_readings(given, totals)


def test_a_new_coordinator_continues_an_alarm() -> None:
    first = Scene()
    first.show(with_dead(1), 20)
    second = Scene(*first.log.known.events)
    assert second.show(with_dead(1), 20) == []
    assert second.show(report(""), 20) == ["down"], "silence does not end an alarm"
    assert second.show(report(), 20) == ["alarm_ended", "healthy"]


def test_a_survey_from_before_the_majority_returned_records_no_outage() -> None:
    scene = Scene()
    scene.show(report("a"), 9)
    scene.log.record("quorum_regained", "info", "A majority of the voters is back.")
    scene.log.record("silent", "warning", "The voter c stopped answering.")
    assert scene.show(report("a"), 3) == []


def test_another_relay_s_health_event_does_not_make_an_old_survey_count() -> None:
    scene = Scene()
    scene.show(report("a"), 20)
    scene.log.record("quorum_regained", "info", "A majority of the voters is back.")
    scene.log.merge([IslandEvent(time.time(), "degraded", "warning", "The island is degraded.")])
    assert scene.show(report("a"), 3) == []


def corrected_outage(monkeypatch) -> Scene:
    """Return a coordinator that has no majority, and has learned that its deputy had one."""
    scene = Scene()
    monkeypatch.setattr(time, "time", lambda: 1_000 + scene.now)
    scene.log.record("quorum_lost", "error", "There is no majority.")
    assert scene.show(report("a"), 20) == ["down"]
    scene.log.merge([IslandEvent(1_001, "deputy", "warning", "Clients failed over.")])
    assert "down" not in [event.kind for event in scene.log.known.events]
    return scene


def test_an_isolated_coordinator_does_not_repeat_a_corrected_outage(monkeypatch) -> None:
    assert corrected_outage(monkeypatch).show(report("a"), 100) == []


def test_an_isolated_coordinator_gets_time_to_reach_the_new_voters(monkeypatch) -> None:
    scene = corrected_outage(monkeypatch)
    scene.log.record("quorum_regained", "info", "A majority of the voters is back.")
    assert scene.show(report("a"), 50) == []
    assert scene.show(report("a"), 20) == ["down"]


def test_a_real_outage_right_after_a_corrected_one_is_recorded(monkeypatch) -> None:
    scene = corrected_outage(monkeypatch)
    scene.log.record("quorum_regained", "info", "A majority of the voters is back.")
    scene.show(report("ab"), 5)
    scene.log.record("quorum_lost", "error", "There is no majority.")
    assert scene.show(report("a"), 12) == ["down"]


def test_an_incident_is_resolved_by_health_even_if_no_survey_saw_it() -> None:
    now = time.time()
    healthy = IslandEvent(now - 9, "healthy", "info", "")
    assert Scene(healthy, IslandEvent(now - 5, "backup", "info", "")).show(report(), 3) == []
    died = IslandEvent(now - 5, "died", "warning", "")
    assert Scene(healthy, died).show(report(), 3) == ["healthy"]


@pytest.mark.parametrize("kind", ["renewal", "degraded"])
def test_an_event_from_a_clock_that_is_ahead_does_not_repeat_health(kind: str) -> None:
    assert Scene(IslandEvent(time.time() + 600, kind, "info", "")).show(report(), 5) == ["healthy"]


def test_growing_is_no_event_of_health_unless_it_takes_long() -> None:
    scene = Scene(IslandEvent(time.time(), "scaling", "info", ""))
    assert scene.show(report(wanted=5), 30) == []
    assert scene.show(report(wanted=5), 60) == ["degraded"]


def test_an_island_that_is_adding_citizens_reports_its_progress_once_a_minute(
    caplog: pytest.LogCaptureFixture,
) -> None:
    caplog.set_level("INFO", "paxos_ray")
    scene, small = Scene(IslandEvent(time.time(), "scaling", "info", "")), report(wanted=5)
    growing = replace(small, progress=replace(small.progress, underway=("d is starting",)))
    assert scene.show(growing, 30) == []
    assert scene.show(growing, 60) == ["scaling"]
    assert scene.log.known.events[-1].text == "The island is still growing: d is starting."
    assert caplog.text.count("still growing") == 1
    assert scene.show(growing, 600) == ["scaling"] * 8 + ["degraded"]


def planned(given: IslandReport) -> IslandReport:
    progress = replace(given.progress, target=TargetSize(2, 5), underway=("d is starting",))
    return replace(given, progress=progress, is_growth_planned=True)


def test_a_failover_does_not_make_planned_growth_an_incident() -> None:
    scene = Scene(IslandEvent(time.time(), "deputy", "warning", ""))
    assert scene.show(planned(report()), 90) == ["scaling"]
    assert scene.show(planned(report("ab")), 1) == ["degraded"]


@pytest.mark.parametrize(
    ("given", "reason"),
    [
        (report(), "It is growing as planned: 3 of 5 replicas are ready."),
        (report("ab"), "Replica c is not responding"),
        (with_dead(1), "1 message to objects is dead"),
        (report(stores={"carts": {**SUMMARY, "wanted": 2}}), "1 of 2 hosts"),
    ],
)
def test_growth_is_the_reason_only_if_there_is_no_other(given: IslandReport, reason: str) -> None:
    health, found = health_of("shop", planned(given))
    assert health == "degraded" and reason in found


def test_restarted_citizens_and_lost_nodes() -> None:
    scene = Scene()
    scene.show(report(pid=1, node="other", address="10.0.0.2"), 1)
    assert scene.show(report("a", pid=2), 2) == ["restarted", "node_lost"]
    assert "10.0.0.2" in scene.log.known.events[-1].text


def test_a_new_coordinator_tells_of_the_node_that_took_its_predecessor_along() -> None:
    seated = GOVERNMENT.model_copy(deep=True)
    seated.citizens["c"].properties.update(node="other", address="10.0.0.2")
    given = replace(report("ab"), progress=replace(report("ab").progress, government=seated))
    assert Scene().show(given, 2) == []  # it may be resuming from its file, on another cluster
    scene = Scene(IslandEvent(time.time(), "died", "warning", "", "c", "other"))
    assert scene.show(given, 2) == ["node_lost"]
    assert "10.0.0.2" in scene.log.known.events[-1].text


def test_the_life_of_a_group_of_actors() -> None:
    log = EventLog("shop", Settings(), {})
    router: Any = SimpleNamespace(events=log, government=GOVERNMENT)
    nodes: Any = SimpleNamespace(all=NODES)
    hosts = HostEvents(router, nodes)

    def show(**change: Any) -> list[str]:
        mark = log.known.mark
        hosts.on_summaries({"carts": {**SUMMARY, **change}})
        return [event.kind for event in log.known.since(mark)]

    assert show() == [], "a new coordinator finds them as they are"
    for _ in range(2):
        hosts.on_lost("carts", "h-1", "its process exited")
    assert show() == [], "the store does not know yet"
    successor = [("h-2", 2, "node", 18, 128)]
    assert show(hosts=successor) == ["host_started", "actors_settled"]
    died, started, _ = log.known.since(("", 0))
    assert "on 10.0.0.1" in died.text and started.replaces == died.subject == "h-1"
    changed = {"hosts": successor, "settled": False, "wanted": 2}
    assert show(**changed, version=3) == ["actors_deployed", "actors_scaled"]
    assert show(**changed) == ["actors_deployed"] and "cannot start" in log.known.events[-1].text


def test_a_slow_first_start_is_no_incident_until_it_is_overdue() -> None:
    starting = report(stores={"carts": {**SUMMARY, "hosts": [("h-1", 2, "", 0, 0)]}})
    scene = Scene()
    assert scene.show(replace(starting, starting_groups=("carts",)), 100) == []
    assert sorted(scene.show(starting, 10)) == ["alarm", "degraded"]


def test_the_counters_of_methods_outlast_their_hosts() -> None:
    totals = Totals()
    for given in (with_turn(1, 0), report(""), with_turn(1, 0), with_turn(99, 2, "h-2")):
        values = {name: value for name, _, value in turn_readings(given, totals)}
    assert values == {
        "actor_turns_total": 10,
        "actor_turn_errors_total": 2,
        "actor_turn_seconds_total": 4.0,
        "actor_stalled": 1,
        "actor_turns_running": 1,
        "steps_running": 0,
        "run_failures_total": 0,
        "actor_longest_turn_seconds": 99,
    }


def test_a_nearly_full_disk_is_one_event_for_its_node() -> None:
    scene, sizes = Scene(), {"disk_bytes": 1000, "storage_bytes": 260, "address": "10.0.0.1"}
    assert scene.show(report(free_disk_bytes=100, **sizes), 8) == ["alarm"]
    assert "disk of the node at 10.0.0.1 is nearly full" in scene.log.known.events[-1].text
    assert "alarm_ended" in scene.show(report(free_disk_bytes=500, **sizes), 12)


@pytest.mark.parametrize(("state_file", "advice"), [(None, "quota"), (10**9, "cache_bytes")])
def test_the_memory_advice_accounts_for_what_is_stored_on_disk(
    state_file: int | None, advice: str
) -> None:
    given = report(memory_bytes=1000, free_memory_bytes=10, state_file_bytes=state_file)
    ((_, _, line),) = alarms_in("shop", given)
    assert advice in line
