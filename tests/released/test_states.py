"""The state that earlier releases stored or sent is read whole, and continues as it would have
there."""

from __future__ import annotations

import json

import pytest

from paxos_ray.machines import LEVEL
from paxos_ray.machines.classes.deployed_class import PYTHON
from tests.released.states import FILES, answers, pass_time, read

STATES = {
    f"{path.stem}-{name}": stored
    for path in FILES
    for name, stored in json.loads(path.read_text()).items()
}


def test_there_is_a_file_for_the_current_level() -> None:
    assert FILES[-1].name == f"state-{LEVEL}.json", "run python -m tests.released.states"


@pytest.mark.parametrize("state", STATES)
def test_a_state_is_read_and_continues(state: str) -> None:
    stored = STATES[state]
    replica = read(stored)
    is_runnable = "object" not in replica.objects().values() or stored["python"] == PYTHON
    if is_runnable:  # otherwise the digest records that an object waits for its class
        assert replica.digest() == stored["digest"]
    assert answers(replica) == stored["answers"]
    if not is_runnable:
        pytest.skip(f"its calls are for Python {stored['python']}")
    pass_time(replica)
    assert replica.digest() == stored["later"]


def test_the_inline_parts_of_a_run_are_read() -> None:
    replica = read(STATES["state-18-inline_parts"])
    *_, entries = replica.query("carts", "actors.run_page", ("sann", "done", False, 0))
    ((_, version),) = replica.query("carts", "actors.run_versions", ([("sann", "done")],))
    assert (entries, version) == ([b"start"] * 2, (1, False, False, ""))
