"""A survey stays consistent when the island changes while it waits for the citizens."""

import asyncio
from unittest.mock import AsyncMock, MagicMock

import pytest

from paxos_ray.coordinator import survey
from paxos_ray.coordinator.maintenance.hosts import HostSupervisor
from paxos_ray.coordinator.relaying.members import Member
from paxos_ray.coordinator.relaying.router import Router
from paxos_ray.wire.settings import Settings
from tests.coordinator.fake_citizens import INTRODUCTION, Silent
from tests.core.harness import government
from tests.durable.group_summary import SUMMARY

STARTING = {"carts": {**SUMMARY, "hosts": [], "settled": False}}
SETTLED = {"carts": SUMMARY}


@pytest.mark.parametrize(
    ("before", "after", "expected"),
    [
        (STARTING, SETTLED, ("carts",)),
        ({}, STARTING, ("carts",)),
        (STARTING, STARTING, ("carts",)),
        (SETTLED, SETTLED, ()),
    ],
)
def test_a_group_that_was_starting_during_a_survey_is_reported_as_starting(
    monkeypatch, before, after, expected
):
    async def run():
        router = Router("island", Settings())
        router.government = government("a")
        member = router.members["a"] = Member("a", Silent())
        member.introduction = INTRODUCTION
        membership = MagicMock()
        hosts = HostSupervisor(router, membership)
        hosts._note_groups(before)
        poll_meanwhile = AsyncMock(side_effect=lambda *_: hosts._note_groups(after))
        monkeypatch.setattr(survey, "report_of", poll_meanwhile)
        return await survey.survey(router, membership, hosts, False, 1.0)

    assert asyncio.run(run()).starting_groups == expected
