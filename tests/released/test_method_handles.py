"""Users store a standard object's method, such as `queue.put`, like any other handle."""

import builtins
import pickle
from datetime import date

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
        handle = cls(None, "x")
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


@pytest.mark.parametrize("version", ["0.3.0", "0.4.0", "0.5.0"])
def test_the_first_releases_methods_become_this_releases(version):
    stored = evaluate(version, METHODS, "{key: cloudpickle.dumps(methods[key]) for key in methods}")
    assert len(stored) > 100
    for (kind, name), pickled in stored.items():
        call = pickle.loads(pickled)
        current = getattr(getattr(paxos_ray, kind), name)
        if name == "request" and version != "0.5.0":  # it had no `keep_ms`
            current = current._unkept
        assert call._machine_method._spec is current._spec, (kind, name)
        again = pickle.loads(cloudpickle.dumps(call))
        assert (again._machine_method, again._object, again._delay_ms) == (current, "x", 0)


IN_USE = """
import builtins, cloudpickle, datetime, paxos_ray

class Client:
    def __reduce__(self):
        return getattr, (builtins, "client_of_the_test")

stock, jobs = paxos_ray.Map(Client(), "stock"), paxos_ray.Queue(Client(), "jobs")
methods = [stock.put, stock.get.options(consistency="eventual"), jobs.offer, jobs.peek]
"""


@pytest.mark.parametrize("version", ["0.3.0", "0.5.0", "0.6.0"])
def test_the_first_releases_methods_can_be_called(version, paxos_island, monkeypatch):
    monkeypatch.setattr(builtins, "client_of_the_test", paxos_island._client, raising=False)
    put, get, offer, peek = pickle.loads(evaluate(version, IN_USE, "cloudpickle.dumps(methods)"))
    put("rope", 3)
    put.remote("sail", 1).result()
    offer("mend")
    assert (paxos_island.map("stock").get("sail"), get.consistency) == (1, "eventual")
    assert get.options(consistency="linearizable")("rope") == 3
    assert peek() == paxos_island.queue("jobs").peek() != []


def test_a_typed_method_of_0_5_converts_its_values(paxos_island, monkeypatch):
    monkeypatch.setattr(builtins, "client_of_the_test", paxos_island._client, raising=False)
    typed = "cloudpickle.dumps(paxos_ray.Map(Client(), 'days', of=datetime.date).put)"
    pickle.loads(evaluate("0.5.0", IN_USE, typed))("launch", "2020-02-03")
    assert paxos_island.map("days", of=date).get("launch") == date(2020, 2, 3)
