"""The stored digests of enum members, and the recorded defaults of a run."""

import pickle
from decimal import Decimal
from enum import Enum
from typing import NamedTuple

import pytest

from paxos_ray.durable.workflows.journal import Entry
from paxos_ray.machines.user_code.layouts import layout_of
from tests.released.shop import HERE

pytestmark = pytest.mark.slow


class Quota(NamedTuple):
    seats: int


Plan = Enum("Plan", {"FREE": 0, "PRO": ["é", Decimal(1)], "TEAM": {"a": {1, 2}}, "MAX": Quota(9)})


def test_members_keep_their_digests():
    stored = pickle.loads((HERE / "member-digests-1" / "plan.pickle").read_bytes())
    assert tuple(layout_of(Plan)) == stored


def test_a_start_keeps_its_defaults():
    start = Entry.unpack((HERE / "run-defaults-1" / "start.pickle").read_bytes())
    assert pickle.loads(start.defaults) == {"gift": False}
