"""Stored requests are answered."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from paxos_ray import testing
from paxos_ray.durable.runtime.steps.busy_callees import BusyCheck
from paxos_ray.durable.workflows.client import asking
from tests.released import groups, guests
from tests.released.replies import FILE, STEPS_FILE
from tests.support.soon import SOON_S

pytestmark = pytest.mark.slow


def test_stored_requests_get_responses(source_of):
    with testing.island() as island:
        run = groups.resume(island, FILE, source_of(FILE).Desk).run("a", "r")
        run.signal("go")
        run.result(SOON_S)
        assert [run.ask("add", value, idempotency_key=str(value)) for value in (3, 4)] == [3, 4]
        answers = [
            event for event in run.history().events if event.kind in ("reply", "failed request")
        ]
        assert [event.value for event in answers] == ["first", "ValueError: second", 3, 4]


def test_a_stored_rejection_is_requested_again_and_a_stored_undo_waits_for_its_reply(
    monkeypatch, source_of
):
    request_key = Mock(wraps=asking.request_key)
    monkeypatch.setattr(asking, "request_key", request_key)
    with testing.island() as island:
        desks = groups.resume(island, STEPS_FILE, source_of(STEPS_FILE).Desk)
        desks.run("d", "r").retry()
        assert desks.run("d", "r").result(SOON_S) == "at last"
        # The file omits the island's keys, so check that the step avoided the refused one.
        _, _, refusals = request_key.call_args.args
        assert len(refusals) == 1
        island.kill_hosts()
        island.advance(0)
        assert (
            "follows a request to the run 'r' of desks['a']"
            in desks.run("e", "r").status().waits_for
        )
        desks.run("a", "r").signal("go")
        desks.run("a", "r").signal("close")
        assert desks.run("e", "r").result(SOON_S) == "undone"


def test_an_undo_checks_the_callee_in_a_stored_result(monkeypatch, source_of):
    checked = []

    async def note_check(_, callee):
        checked.append(str(callee))

    monkeypatch.setattr(BusyCheck, "_is_busy", note_check)
    with testing.island() as island:
        run = groups.resume(island, guests.FILE, source_of(guests.FILE).Guest).run("ann", "r")
        run.signal("go")
        assert run.result(SOON_S) == "undone"
    assert checked == ["a request to the run 'r' of guests['hotel']"]
