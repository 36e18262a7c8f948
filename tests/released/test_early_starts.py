"""Hosts and citizens of later releases will get these forms from 0.15 processes."""

from __future__ import annotations

import pytest

from paxos_ray.machines.actors.schema.keys import slot_of
from paxos_ray.machines.context import Context
from tests.machines.actors.methods.played import Group
from tests.machines.conftest import ScriptedLog
from tests.machines.shop import Shop

SLOT = slot_of("sa")


@pytest.fixture
def group():
    return Group(Shop(ScriptedLog()), "jobs", 19)


def test_the_event_about_a_new_actor_and_the_hints_keep_their_forms(group, monkeypatch):
    events = {}
    monkeypatch.setattr(Context, "publish", lambda _, event, key: events.update({key: event}))
    group.start("a")
    _, epoch = group.fetch("epoch", SLOT)
    event = "new actor", SLOT, epoch, 0, "sa", "r", "work", False, True
    assert events["new actor jobs-1"] == event
    assert group.fetch("start hints") == (True, False)


@pytest.mark.parametrize("is_stopped", [False, True])
def test_a_commit_with_an_early_activation_and_its_response_keep_their_forms(group, is_stopped):
    run = group.start("a")
    group.change("stop_admission", "", is_stopped)
    _, epoch = group.fetch("epoch", SLOT)
    rows = run.row("running", entries=(b"start",)), run.row("waiting", entries=(b"activation",))
    fields = {"runs": [(SLOT, *row) for row in rows], "early": [("sa", "r")]}
    answer = group.change("commit_turns", group.host, [(SLOT, epoch, 1)], fields)
    if is_stopped:
        assert (answer, run.page().rows) == (([SLOT], [], {}, [("sa", "r")]), [b"start"])
    else:
        assert (answer, run.page().rows) == (([SLOT], [], {}), [b"start", b"activation"])
