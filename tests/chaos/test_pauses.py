"""Which waits of clients count as the pause after a fault, and how they are summed up."""

from paxos_ray.chaos.checks import CallReport
from paxos_ray.chaos.html_report import longest
from paxos_ray.chaos.pauses import Event, Pauses, Wait, by_kind, measure, usual_ms, waits
from paxos_ray.simulation.histories.history import Operation

S = 1_000_000_000


def event(kind: str, began_s: float, ended_s: float, over_s: float) -> Event:
    return Event(1, kind, f"{kind} somebody", began_s, ended_s, over_s)


def test_a_pause_is_the_longest_wait_from_the_fault_on() -> None:
    found = measure(
        [event("kill", 10.0, 12.0, 13.0)],
        [Wait(1.0, 9.0), Wait(9.5, 10.4), Wait(10.4, 10.6), Wait(12.5, 13.5), Wait(13.0, 30.0)],
    )
    assert round(found[0].pause_ms) == 1000


def test_a_skipped_fault_has_no_pause() -> None:
    skipped = event("node", 10.0, 12.0, 13.0)._replace(why="no node")
    assert measure([skipped], [Wait(10.0, 12.0)]) == [skipped]
    assert by_kind([skipped]) == {}


def test_median_and_worst_by_kind() -> None:
    events = [event("kill", 0, 1, 2)._replace(pause_ms=ms) for ms in (10.0, 30.0, 20.0)]
    assert by_kind(events) == {"kill": Pauses(3, 20.0, 30.0)}


def test_the_usual_wait_is_the_median_of_all_waits() -> None:
    assert usual_ms([Wait(1.0, 1.25), Wait(5.0, 5.5), Wait(6.0, 16.0)]) == 500.0
    assert usual_ms([]) == 0.0


def test_only_finished_calls_of_clients_at_home_count() -> None:
    def report(client: str, ended: int | None) -> CallReport:
        return CallReport(1, Operation(client, "x", "value", (), 2 * S, ended, 0), ended)

    calls = [report("home-0.0/1", 3 * S), report("home-0.0/1", None), report("away-1.0/1", 9 * S)]
    assert waits(calls, S) == [Wait(1.0, 2.0)]


def test_the_curve_has_the_longest_wait_of_each_second() -> None:
    assert longest([Wait(0.5, 2.5), Wait(1.0, 1.1), Wait(3.0, 9.0)], 4.0) == [
        2.0,
        2.0,
        2.0,
        6.0,
        6.0,
    ]
