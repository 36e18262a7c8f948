"""Pickles, stored classes and the API reference also know a position as a `promise`."""

import pickle
import subprocess
import sys

import pytest

from paxos_ray import Change, Government, LogEntry, Promise
from paxos_ray.core import Citizen, Position
from paxos_ray.core.promise import Promise as Released
from paxos_ray.machines.context import Context, Reading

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
    "instance",
    [Context(AT, 1), Reading(AT, 1), LogEntry(AT, 1), Change(AT, 0, "o", None, 1)],
    ids=["context", "reading", "entry", "change"],
)
def test_a_position_is_read_by_both_names(instance: Context | Reading | LogEntry | Change) -> None:
    assert instance.promise is instance.position is AT


def test_a_government_takes_either_name() -> None:
    at = Position(1, 0)
    named = {"majority": ("a",), "arrived": {"a": at}, "citizens": {"a": Citizen(id="a", cookie=1)}}
    government = Government(promise=at, **named)
    assert government == Government(position=at, **named)
    assert government.promise == government.position == government.model_dump()["promise"] == at
