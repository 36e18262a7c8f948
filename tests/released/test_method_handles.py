"""Users store a standard object's method, such as `queue.put`, like any other handle."""

import pickle

import cloudpickle
import pytest

import paxos_ray
from tests.released.evaluation import evaluate, run_here
from tests.released.installed import BRIDGES, SERVED

pytestmark = pytest.mark.slow

METHODS = """
import cloudpickle, paxos_ray

methods = {}
for kind in "Map Queue Lock Semaphore Election Barrier Sequence List Set RateLimiter".split():
    if cls := getattr(paxos_ray, kind, None):
        handle = object.__new__(cls)
        handle._client, handle._object, handle._value_type = None, "x", None
        for name in dir(cls):
            if name[0] != "_" and hasattr(getattr(cls, name, None), "wire_name"):
                methods[kind, name] = getattr(handle, name)
"""


@pytest.mark.parametrize("version", ["0.6.0", *BRIDGES])
def test_a_stored_method_checks_its_arguments_with_this_release(version):
    """Its pickle has the checks as bytecode, which a later Python cannot run."""
    stored = evaluate(version, METHODS, "{key: cloudpickle.dumps(methods[key]) for key in methods}")
    assert len(stored) > 100
    for (kind, name), pickled in stored.items():
        call, current = pickle.loads(pickled), getattr(getattr(paxos_ray, kind), name)
        assert call._method == call._machine_method.wire_name
        assert call._machine_method._spec is current._spec, (kind, name)
        assert pickle.loads(cloudpickle.dumps(call))._machine_method is current


def test_the_last_release_loads_its_own_method_from_a_new_pickle():
    pickles = {key: cloudpickle.dumps(each) for key, each in run_here(METHODS)["methods"].items()}
    assert not any(b"cloudpickle" in pickled for pickled in pickles.values())
    is_own = "pickle.loads(argument[key])._machine_method is methods[key]._machine_method"
    assert evaluate(SERVED, METHODS, f"[key for key in methods if not {is_own}]", pickles) == []


def test_an_alias_in_a_subclass_leaves_the_pickles_alone():
    before = pickle.dumps(paxos_ray.Map.put)

    class Stock(paxos_ray.Map):
        store = paxos_ray.Map.put

    assert pickle.dumps(Stock.store) == before


def test_a_stored_method_can_be_called(paxos_island):
    stored = evaluate(SERVED, METHODS, "cloudpickle.dumps(methods['Map', 'put'])")
    put = pickle.loads(stored)
    put._client = paxos_island._client
    put("rope", 3)
    with pytest.raises(paxos_ray.InvalidArguments):
        put(object(), 3)
    assert paxos_island.map("x").get("rope") == 3
