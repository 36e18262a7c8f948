"""The results of steps in open runs can be instances that an earlier release has pickled."""

import copyreg
import pickle
from dataclasses import fields

import pytest

from paxos_ray.durable.inspection import ActorTimer
from paxos_ray.durable.status import ActorsStatus

FIELDS_IN_0_11 = {ActorTimer: 4, ActorsStatus: 16}


class Earlier:
    """It is pickled like an instance of `cls` that has only these `values`."""

    def __init__(self, cls, values):
        self.cls, self.values = cls, values

    def __reduce__(self):
        return copyreg._reconstructor, (self.cls, object, None), self.values


@pytest.mark.parametrize("cls", FIELDS_IN_0_11)
def test_fields_missing_from_a_pickle_get_their_defaults(cls):
    values = list(range(FIELDS_IN_0_11[cls]))
    assert len(values) < len(fields(cls))
    loaded = pickle.loads(pickle.dumps(Earlier(cls, values)))
    assert pickle.loads(pickle.dumps(loaded)) == cls(*values)
