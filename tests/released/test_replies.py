"""Stored requests are answered, and hosts that predate requests leave them unread."""

from __future__ import annotations

import pickle
import subprocess
import sys
from unittest.mock import Mock

import pytest

from paxos_ray import testing
from paxos_ray.durable.workflows.client import asking
from paxos_ray.machines.classes.deployed_class import PYTHON
from tests.released import groups, guests
from tests.released.installed import unpacked
from tests.released.replies import FILE, STEPS_FILE
from tests.support.soon import SOON_S

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(PYTHON != "3.11", reason="the code was compiled by Python 3.11"),
]

ON_OLD_HOST = """
import pickle, runpy, sys
from paxos_ray import Run, testing

assert not hasattr(Run, "ask")
groups = runpy.run_path(sys.argv[1])
with testing.island(replay=False) as island:
    desks = groups["adopt"](island, "desks", pickle.load(sys.stdin.buffer))
    desks.run("a", "r").signal("go")
    desks.run("b", "r").signal("add", "a signal")
    desks.run("b", "r").signal("go")
    island.kill_hosts()
    island.advance(0)
    status = desks.run("a", "r").status()
    assert status.state == "paused", status
    sys.stdout.buffer.write(groups["save"](island, "desks"))
"""

UNDO_ON_OLD_HOST = """
import pickle, runpy, sys
from paxos_ray import __version__, testing

assert __version__ == "0.16.0"
groups = runpy.run_path(sys.argv[1])
with testing.island() as island:
    desks = groups["adopt"](island, "desks", pickle.load(sys.stdin.buffer))
    island.kill_hosts()
    print(desks.run("e", "r").result(90))
"""

DROPPED_ON_OLD_HOST = """
import pickle, runpy, sys
from paxos_ray import __version__, testing

assert __version__ == "0.17.0"
groups = runpy.run_path(sys.argv[1])
with testing.island() as island:
    run = groups["adopt"](island, "guests", pickle.load(sys.stdin.buffer)).run("ann", "r")
    island.kill_hosts()
    run.signal("go")
    print(run.result(90), [len(step.attempts) for step in run.steps()])
"""


def test_stored_requests_get_responses():
    with testing.island() as island:
        run = groups.adopt(island, "desks", pickle.loads(FILE.read_bytes())).run("a", "r")
        run.signal("go")
        run.result(SOON_S)
        assert [run.ask("add", value, idempotency_key=str(value)) for value in (3, 4)] == [3, 4]
        answers = [
            event for event in run.history().events if event.kind in ("reply", "failed request")
        ]
        assert [event.value for event in answers] == ["first", "ValueError: second", 3, 4]


def test_a_stored_rejection_is_requested_again_and_a_stored_undo_waits_for_its_reply(monkeypatch):
    request_key = Mock(wraps=asking.request_key)
    monkeypatch.setattr(asking, "request_key", request_key)
    with testing.island() as island:
        desks = groups.adopt(island, "desks", pickle.loads(STEPS_FILE.read_bytes()))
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


def test_a_host_of_the_previous_release_does_not_wait_for_a_stored_request():
    command = [sys.executable, "-c", UNDO_ON_OLD_HOST, groups.__file__]
    saved = STEPS_FILE.read_bytes()
    assert subprocess.check_output(command, input=saved, cwd=unpacked("0.16.0")) == b"undone\n"


def test_an_undo_warns_about_the_callee_in_a_stored_result(caplog):
    with testing.island() as island:
        run = groups.adopt(island, "guests", pickle.loads(guests.FILE.read_bytes())).run("ann", "r")
        run.signal("go")
        assert run.result(SOON_S) == "undone"
    assert "the run 'r' of guests['hotel'] is still open" in caplog.text


def test_an_earlier_host_replays_a_result_with_callees_and_does_not_wait_for_them():
    command = [sys.executable, "-c", DROPPED_ON_OLD_HOST, groups.__file__]
    saved = guests.FILE.read_bytes()
    output = subprocess.check_output(command, input=saved, cwd=unpacked("0.17.0"))
    assert output == b"undone [1, 1]\n"


def test_an_old_host_passes_a_request_on_unread():
    command = [sys.executable, "-c", ON_OLD_HOST, groups.__file__]
    saved = subprocess.check_output(command, input=FILE.read_bytes(), cwd=unpacked("0.15.0"))
    # Only the host is meant to be old: the citizens would have kept this table.
    requests = pickle.loads(FILE.read_bytes())["open requests"]
    with testing.island() as island:
        desks = groups.adopt(island, "desks", pickle.loads(saved) | {"open requests": requests})
        island.kill_hosts()
        desks.run("b", "r").signal("go")
        assert desks.run("b", "r").ask("add", 5, idempotency_key="5") == (5, ["a signal"])
        assert desks.run("a", "r").ask("add", 3, idempotency_key="3") == 3
