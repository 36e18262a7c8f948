"""The options of methods are declared once, and still behave like keyword parameters."""

import inspect
import pickle
from copy import copy

import pytest

from paxos_ray.durable.calling.method_options import ActorOptions, GivenOptions
from paxos_ray.durable.handles import ActorMethod
from paxos_ray.durable.typed_methods import TypedMethod
from paxos_ray.handles.methods import Method

# All slots that release 0.14.0 pickles for a method without options, in its order.
SLOTS = ["_actor", "_run_id", "_about", "_client", "_delay_ms", "_key", "_method", "_object"]
SLOTS += ["consistency", "patience_s"]


@pytest.fixture
def work():
    return ActorMethod(None, "jobs", "sann", "work")


@pytest.mark.parametrize("owner", [ActorMethod, TypedMethod])
def test_the_signature_lists_each_option(owner):
    parameters = inspect.signature(owner.options).parameters
    assert list(parameters) == ["self", *ActorOptions.__annotations__]
    assert str(parameters["run_id"]) == "run_id: str | None = None"
    assert parameters["timeout_s"].kind is inspect.Parameter.KEYWORD_ONLY


def test_an_unknown_option_is_rejected(work):
    with pytest.raises(TypeError, match=r"ActorMethod.options\(\) got an unexpected .* 'runid'"):
        work.options(runid="17")
    with pytest.raises(TypeError, match="unexpected keyword argument 'run_id'"):
        Method(None, "stock", "get").options(run_id="17")
    with pytest.raises(TypeError, match="positional"):
        work.options("wait")


def test_a_pickle_has_a_slot_only_for_the_options_that_were_given(work):
    assert list(work.__reduce_ex__(5)[2][1]) == SLOTS
    given = work.options(in_parents_place=True, priority=0).options(in_parents_place=False)
    _, slots = given.__reduce_ex__(5)[2]
    assert list(slots) == ["_actor", "_attributes", *SLOTS[1:]]
    assert slots["_attributes"] == (None, 0, None)


def test_copies_and_pickles_keep_the_options(work):
    given = work.options(run_id="17", tenant="acme", timeout_s=3).options(compare_by="body")
    expected = GivenOptions(run_id="17", attributes=("acme", None, None), compare_by="body")
    for other in (copy(given), pickle.loads(pickle.dumps(given))):
        assert (other._options, other.patience_s) == (expected, 3)
