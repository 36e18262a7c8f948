"""The actors of a chaos run: the ledger, and an agent on each node that runs functions there."""

import os
import signal

import pytest

from paxos_ray import TimedOut, start
from paxos_ray.chaos import ray_support
from paxos_ray.chaos.ray_support import Ledger, NodeAgents, own_node_id

pytestmark = pytest.mark.slow

SOON_S = 60.0


def append(ledger: Ledger, report: str) -> bool:
    """Append a report to the ledger. Runs in a task."""
    return ledger.append([report], SOON_S)


def taken(ledger: Ledger) -> list[str]:
    """Take the new entries, without the duplicates that retries cause."""
    return list(dict.fromkeys(ledger.take(SOON_S)))


def test_entries_outlive_their_process_and_are_taken_once(cluster: str) -> None:
    ledger = Ledger.open()
    assert start(append, ledger, "from a task", num_cpus=0).result(SOON_S) is False
    ledger.append(["one", "two"], SOON_S)
    assert taken(ledger) == ["from a task", "one", "two"]
    assert taken(ledger) == []
    ledger.append(["three"], SOON_S)
    assert taken(ledger) == ["three"]


def test_entries_are_kept_until_the_reader_confirms_them(cluster: str) -> None:
    """The response to `take` may be lost. Then the next call returns the same entries again."""
    ledger = Ledger.open()
    ledger.append(["one"], SOON_S)
    assert taken(ledger) == ["one"]
    ledger._taken = 0  # as if the response had been lost
    ledger.append(["two"], SOON_S)
    assert taken(ledger) == ["one", "two"]
    assert taken(ledger) == []
    ledger.append(["three", "four"], SOON_S)
    ledger._taken = 0  # as if an old call arrived late
    assert taken(ledger) == ["three", "four"]
    assert taken(ledger) == []


def test_a_closed_ledger_says_so_to_its_clients(cluster: str) -> None:
    ledger = Ledger.open()
    ledger.close(SOON_S)
    assert ledger.append(["late"], SOON_S) is True
    assert taken(ledger) == ["late"]


def test_the_ledger_uses_the_clock_of_this_machine(cluster: str) -> None:
    before = ray_support.read_clock()
    reading = Ledger.open().read_clock(SOON_S)
    assert reading.boot == before.boot != ""
    assert before.ns <= reading.ns <= ray_support.read_clock().ns


def test_an_agent_runs_functions_and_is_replaced_if_it_dies(cluster: str) -> None:
    agents = NodeAgents()
    first = agents.on(own_node_id(), os.getpid, timeout_s=SOON_S)
    assert first != os.getpid()
    assert agents.on(own_node_id(), os.getpid, timeout_s=SOON_S) == first
    os.kill(first, signal.SIGKILL)
    assert agents.on(own_node_id(), os.getpid, timeout_s=SOON_S) != first
    with pytest.raises(ValueError, match="invalid literal"):
        agents.on(own_node_id(), int, "three", timeout_s=SOON_S)


def test_an_unknown_node_has_no_agent(cluster: str) -> None:
    with pytest.raises(TimedOut, match="no answer"):
        NodeAgents().on("ab" * 28, os.getpid, timeout_s=0.5)


def test_an_island_without_a_deputy_has_none_to_restart(cluster: str) -> None:
    assert ray_support.restart_deputy("no such island") is False
    assert own_node_id() in [node.id for node in ray_support.nodes()]
