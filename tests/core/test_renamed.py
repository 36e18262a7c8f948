"""Positions by their earlier name, `promise`."""

import pickle
import subprocess
import sys

import pytest

from paxos_ray import Change, Government, LogEntry, Promise
from paxos_ray.core import Citizen, Entry, Outcome, Position
from paxos_ray.core.log import Log
from paxos_ray.core.promise import Promise as Released
from paxos_ray.machines.context import Context, Event, Reading
from paxos_ray.machines.replica.log_entries import read_entry
from paxos_ray.machines.replica.replica import Applied

AT = Position(3, 4)


def test_position_and_promise_are_the_same_class() -> None:
    assert Promise is Released is Position
    assert pickle.loads(pickle.dumps(AT)) == AT
    assert b"paxos_ray.core.promise" in pickle.dumps(AT), "what earlier releases can read"


def test_ray_sends_positions_by_their_name() -> None:
    """Otherwise it would send the code of the class, and the receiver would get a copy of it. This
    needs the module with the earlier name in each process."""
    code = (
        "import cloudpickle\n"
        "from paxos_ray.core.position import Ballot, Position\n"
        "print(max(len(cloudpickle.dumps(each)) for each in (Position(1, 2), Ballot(1, 'a'))))"
    )
    ran = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    assert int(ran.stdout) < 100


@pytest.mark.parametrize(
    ("cls", "others"),
    [
        (Entry, {"previous": AT, "stamp": 1, "body": b""}),
        (Outcome, {"ticket": 1}),
        (Event, {"index": 0, "object": "o", "key": None, "value": 1}),
        (Context, {"stamp": 1}),
        (Reading, {"stamp": 1}),
        (LogEntry, {"stamp_ms": 1}),
        (Change, {"index": 0, "object": "o", "key": None, "event": 1}),
    ],
)
def test_a_field_is_known_by_both_names(cls: type, others: dict[str, object]) -> None:
    instance = cls(promise=AT, **others)
    assert instance.promise is instance.position is AT
    assert cls(position=AT, **others).promise is AT
    if isinstance(instance, tuple):
        assert instance._replace(promise=Position(5, 6)).position == Position(5, 6)


def test_positions_in_other_classes_are_read_by_both_names() -> None:
    assert Applied(AT, (), 0).promise is AT


def test_a_government_takes_either_name() -> None:
    at = Position(1, 0)
    named = {"majority": ("a",), "arrived": {"a": at}, "citizens": {"a": Citizen(id="a", cookie=1)}}
    government = Government(promise=at, **named)
    assert government == Government(position=at, **named)
    assert government.promise == government.position == government.model_dump()["promise"] == at


def test_functions_take_either_name() -> None:
    log = Log()
    assert log.after(promise=log.top) == log.after(position=log.top) == ()
    assert log.since(promise=log.top, entries=1, size=1) == ()
    assert read_entry(promise=AT, stamp=1, body=b"", fresh=0, replies=None).position is AT
