"""The state that earlier releases stored or sent is read whole, and continues as it would have
there."""

from __future__ import annotations

import json

import pytest

from paxos_ray import CannotSnapshot
from paxos_ray.core.log import NOTHING, Entry
from paxos_ray.machines.classes.deployed_class import PYTHON, pack_for_deployment
from paxos_ray.machines.classes.results import value_of
from paxos_ray.machines.classes.upgrade import Successor
from paxos_ray.machines.level import LEVEL
from paxos_ray.machines.operations import REGISTRY, encode_raise
from paxos_ray.machines.replica.replica import Replica
from tests.machines.conftest import ScriptedLog
from tests.machines.shop import Shop
from tests.released import states
from tests.released.states import FILES, answers, pass_time, read

STATES = {
    f"{path.stem}-{name}": stored
    for path in FILES
    for name, stored in json.loads(path.read_text()).items()
}
CURRENT = json.loads(FILES[-1].read_text())


def test_there_is_a_file_for_the_current_level() -> None:
    assert FILES[-1].name == f"state-{LEVEL}.json", "run python -m tests.released.states"


@pytest.mark.parametrize("state", STATES)
def test_a_state_is_read_and_continues(state: str) -> None:
    stored, name = STATES[state], state.rpartition("-")[2]
    replica = read(stored)
    assert answers(replica) == stored["answers"]
    if "object" not in replica.objects().values() or stored["python"] == PYTHON:
        assert replica.digest() == stored["digest"]
        pass_time(replica)
        assert replica.digest() == stored["later"]
    elif name == "clock":  # its snapshot has a call, as after a kill. See `old_python.py`
        with pytest.raises(CannotSnapshot, match=r"Python 3\.11"):
            notes_after_redeployment(replica)
    else:  # the digest covers the class, which is now another one
        assert notes_after_redeployment(replica) == notes_after_redeployment(read(CURRENT[name]))


def notes_after_redeployment(replica: Replica) -> object:
    """Pass the only object's class again, and return what the object has noted a little later."""
    log = ScriptedLog()
    log.replica, log.stamp = replica, replica.last_stamp
    log.entries = [Entry(replica.applied, NOTHING, log.stamp, None)]
    log.append(encode_raise(LEVEL, ()))
    (name,) = (name for name, kind in replica.objects().items() if kind == "object")
    about = replica.query(REGISTRY, "describe", (name,))
    successor = Successor(*pack_for_deployment(getattr(states, about["class"])))
    upgrade = name, about["fingerprint"], *successor
    value_of(*Shop(log).send((REGISTRY, "upgrade", upgrade)))
    pass_time(replica)
    return vars(replica.deployed(name)._state.instance)


@pytest.mark.parametrize("level", [22, 23])
def test_dead_messages_have_their_times_from_level_23_on(level: int) -> None:
    replica = read(STATES[f"state-{level}-lost_signals"])
    for name, kind in ("carts", "actors"), (REGISTRY, "messages"):
        assert len(replica.query(name, f"{kind}.dead", (9, 0))) == 1
        times = replica.query(name, f"{kind}.death_times", (9, 0))
        assert {id: ms // 1000 for id, ms in times.items()} == (
            {1: 1_900_000_000} if level == 23 else {}
        )


def test_the_inline_parts_of_a_run_are_read() -> None:
    replica = read(STATES["state-18-inline_parts"])
    *_, entries = replica.query("carts", "actors.run_page", ("sann", "done", False, 0))
    ((_, version),) = replica.query("carts", "actors.run_versions", ([("sann", "done")],))
    assert (entries, version) == ([b"start"] * 2, (1, False, False, ""))
