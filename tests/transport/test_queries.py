"""A query to the coordinator, which the deputy answers only while it acts for the coordinator."""

import asyncio
from unittest.mock import Mock

import pytest

from paxos_ray.client.interfaces import NoAnswer, ProcessEnded, ProcessLost
from paxos_ray.transport import probes
from paxos_ray.transport.failover import Query
from paxos_ray.wire import calls
from paxos_ray.wire.requests import REQUEST, AskDeputy, ReadSamples
from tests.support.soon import SOON_S

SURVEY = calls.survey(False, 0.0)
SILENT = NoAnswer("no answer")


def relays(from_coordinator, from_deputy):
    """Return a failover whose relays produce these outcomes, one for each wait."""
    coordinator, deputy = Mock(), Mock()
    for call in (coordinator.survey.remote(), coordinator.request()):
        call.wait.side_effect = from_coordinator
    deputy.request.return_value.wait.side_effect = from_deputy
    return Mock(coordinator=coordinator, relay=coordinator, deputy=deputy, deputies={"1": deputy})


def test_a_responsive_coordinator_costs_no_call_to_the_deputy():
    failover = relays(["report"], [])
    assert Query(failover, SURVEY).wait(SOON_S) == "report"
    failover.deputy.request.assert_not_called()


@pytest.mark.parametrize("failure", [SILENT, ProcessLost("it is unreachable")])
def test_an_acting_deputy_responds(failure):
    failover = relays([failure], ["samples"])
    assert Query(failover, ReadSamples(since=2.0)).wait(SOON_S) == "samples"
    asked = AskDeputy(method=REQUEST, arguments=("ReadSamples", {"since": 2.0}))
    failover.deputy.request.assert_called_once_with(asked)


@pytest.mark.parametrize("outcome", [None, SILENT, ProcessEnded("gone")])
def test_a_deputy_without_a_response_does_not_hide_the_coordinators_response(outcome):
    failover = relays([SILENT, SILENT, "report"], [outcome, outcome])
    assert Query(failover, SURVEY).wait(SOON_S) == "report"
    assert failover.deputy.request.call_count == (1 if outcome is SILENT else 2)


@pytest.mark.parametrize("outcome", [None, SILENT])
def test_the_second_deputy_responds_if_the_first_is_idle_or_lost(outcome):
    failover = relays([SILENT], [outcome])
    failover.deputies["2"] = relays([], ["report"]).deputy
    assert Query(failover, SURVEY).wait(SOON_S) == "report"


def test_a_dead_coordinator_is_reported_even_if_a_deputy_would_respond():
    with pytest.raises(ProcessEnded):
        Query(relays([ProcessEnded("shut down")], ["report"]), SURVEY).wait(SOON_S)


def test_a_query_times_out_if_neither_relay_responds():
    with pytest.raises(NoAnswer):
        Query(relays(SILENT, SILENT), SURVEY).wait(0.01)


@pytest.mark.parametrize(
    ("silent", "chosen"), [("", "a"), ("a", "b"), ("ab", "c"), ("b", "a"), ("abc", "a")]
)
def test_the_best_node_that_responds_is_chosen(silent, chosen, monkeypatch):
    async def is_node_silent(node):
        return node in silent

    def best(without):
        return next((node for node in "abc" if node not in without), None)

    monkeypatch.setattr(probes, "is_node_silent", is_node_silent)
    assert asyncio.run(probes.choose_responsive(best)) == chosen
