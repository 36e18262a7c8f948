"""What the previous release's manual shows still works: names, arguments, fields and commands."""

from __future__ import annotations

import copy
import json
import os
import pkgutil
import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path
from typing import Any

import pytest

from tests.released import commands, surface
from tests.released.compare import Comparison, outcome
from tests.released.installed import SERVED, unpacked
from tests.released.manual import Manual

HERE = Path(__file__).parent

INTENDED = {
    **dict.fromkeys(
        (
            "`paxos_ray.simulation.Tally` is gone: importing it fails",
            "`paxos_ray.simulation.explore` is gone: importing it fails",
            "`paxos_ray.simulation.record_schedule` is gone: importing it fails",
            "there is no command `paxos-ray explore` any more",
            "there is no command `paxos-ray swarm` any more",
        ),
        "the simulator moved to tests/simulator, as the changelog says",
    ),
    "`paxos_ray.ActorContext.island.handle` is gone: AttributeError": (
        "the API reference hid it, and no guide used it"
    ),
    "`paxos_ray.NestedObjectRef` is gone: importing it fails": (
        "what it warned of is an error now, as the changelog says"
    ),
    **{
        f"the default of `{option}` is None, and was {was}": (
            "a restart now treats an omitted option differently from an explicit one"
        )
        for option, was in {
            "paxos_ray.launch(create=…)": True,
            "paxos_ray.launch(keep=…)": 604800.0,
            "paxos_ray.embed(keep=…)": 604800.0,
            "paxos-ray launch --create": True,
            "paxos-ray launch --no-create": True,
            "paxos-ray http --create": True,
            "paxos-ray http --no-create": True,
            "paxos-ray launch --keep": 7.0,
            "paxos-ray restore --keep": 7.0,
        }.items()
    },
    **{
        f"the default of `paxos_ray.{method}(timeout_s=…)` is None, and was 120.0": (
            "hosts now wait longer for running turns, which must not make the call time out"
        )
        for method in ("Actors.scale", "Island.actors", "testing.LocalIsland.actors")
    },
}
"""Intended differences, with the reason why they are harmless."""


@pytest.fixture(scope="module")
def present() -> dict[str, Any]:
    return surface.described()


@pytest.fixture(scope="module")
def manual() -> Manual:
    return Manual(SERVED)


@pytest.fixture(scope="module")
def documented(manual: Manual) -> dict[str, Any]:
    """The part of the previous release's API that its manual shows."""
    environment = {**os.environ, "PYTHONPATH": str(unpacked(SERVED))}
    command = [sys.executable, "-P", surface.__file__]
    done = subprocess.run(command, env=environment, stdout=subprocess.PIPE, check=True)
    return manual.shown(json.loads(done.stdout))


@pytest.mark.slow
def test_the_documented_api_is_complete(
    documented: dict[str, Any], present: dict[str, Any]
) -> None:
    broken = Comparison(documented, present).breaks()
    assert [each for each in broken if each not in INTENDED] == []


@pytest.mark.slow
def test_only_what_the_manual_shows_is_compared(documented: dict[str, Any]) -> None:
    assert documented["version"] == SERVED
    classes = documented["classes"]
    island = classes[documented["modules"]["paxos_ray"]["Island"]["class"][0]]["members"]
    entry = classes[documented["modules"]["paxos_ray.core"]["Entry"]["class"][0]]["members"]
    assert "renew" in island and "client" not in island
    assert "position" in entry and "promise" not in entry
    assert "HistoryRecorder" in documented["modules"]["paxos_ray.simulation"]
    assert "CrewError" not in documented["modules"]["paxos_ray.simulation"]


@pytest.mark.slow
def test_the_names_in_the_manual_and_the_examples_can_be_imported(manual: Manual) -> None:
    names = manual.imported_names()
    assert {"paxos_ray.http.router", "paxos_ray.core.log.Log", "paxos_ray.launch"} <= names
    if find_spec("pydantic_ai") is None:  # only the gate's `agent` step installs it
        names = {name for name in names if not name.startswith("paxos_ray.agents.")}
    for name in sorted(names):
        if f"`{name}` is gone: importing it fails" not in INTENDED:
            pkgutil.resolve_name(name)


@pytest.mark.slow
@pytest.mark.usefixtures("cluster")
def test_the_json_output_of_commands_is_compatible(name: str) -> None:
    came = commands.outcomes(name, HERE)  # with the records of all releases
    for command, old in json.loads((HERE / SERVED / "outputs.json").read_text("utf-8")).items():
        assert list(outcome(command, old, came[command])) == []


# -- the comparison finds what breaks programs, and nothing else -----------------------------

GONE = object()
ISLAND = "classes/paxos_ray.actors.island:Island/members"
REMOTE = "classes/paxos_ray.handles.counter:Increment/members/remote/arguments"
ERROR = "classes/paxos_ray:NoQuorum/bases"
LIMITS = "classes/paxos_ray.actors.settings:Limits/fields/names"
INSIDE = "classes/paxos_ray.actors.standard.barrier:Inside/fields/names"
SCALE = "commands/paxos-ray scale"

FIRST = {"name": "wait", "kind": "positional_or_keyword", "default": True}
MUST = {"name": "why", "kind": "keyword_only"}

BREAKS = [
    ("`paxos_ray.launch` is gone", "modules/paxos_ray/launch", GONE),
    ("`paxos_ray.launch` was a function and is a value", "modules/paxos_ray/launch/is", "value"),
    ("allow ['session']", "modules/paxos_ray/Consistency/of", ["linearizable", "eventual"]),
    ("`paxos_ray.Island.scale` is gone", f"{ISLAND}/scale", GONE),
    ("`paxos_ray.Island.scale(citizens=…)`: there is no", f"{ISLAND}/scale/arguments/0", GONE),
    ("'citizens' is not argument 1", f"{ISLAND}/scale/arguments", lambda old: [FIRST, *old]),
    ("a new argument, 'why', must be", f"{ISLAND}/scale/arguments", lambda old: [*old, MUST]),
    ("`paxos_ray.Island.scale(…)` needs an await", f"{ISLAND}/scale/async", True),
    ("(timeout_s=…)` is 5.0, and was 120.0", f"{ISLAND}/scale/arguments/2/default", 5.0),
    ("'n' is not argument 1 any more", f"{REMOTE}/0/kind", "keyword_only"),
    ("(n=…)`: it cannot be given by name", f"{REMOTE}/0/kind", "positional_only"),
    ("'n' must be given now", f"{REMOTE}/0/default", GONE),
    ("`except builtins.TimeoutError` misses it", ERROR, ["builtins.Exception"]),
    ("`paxos_ray.Limits` begins with the fields", LIMITS, lambda old: ["first", *old]),
    ("`paxos_ray.Inside` is unpacked into", INSIDE, lambda old: [*old, "more"]),
    ("cannot be the key", "classes/paxos_ray.core.promise:Promise/hashable", False),
    ("there is no command `paxos-ray scale`", SCALE, GONE),
    ("`paxos-ray scale --timeout`: no such option", f"{SCALE}/options/--timeout", GONE),
    ("`paxos-ray scale --json` needs a value now", f"{SCALE}/options/--json/flag", False),
    ("`paxos-ray scale` needs --why now", f"{SCALE}/options/--why", {"required": True}),
    ("`paxos-ray scale CITIZENS` must be at least 3 now", f"{SCALE}/arguments/1/least", 3),
    ("PAXOS_RAY_SECRET is not looked at", "variables", ["RAY_ADDRESS"]),
    ("exits with 143 any more", "exits", [0, 1, 2, 3, 4, 5, 6, 130, 141]),
]


def edited(surface: dict[str, Any], path: str, value: Any) -> dict[str, Any]:
    """A copy of a description with a new value at `path`. `GONE` deletes the old value, and a
    function is applied to it."""
    whole = copy.deepcopy(surface)
    inside: Any = whole
    *before, last = [int(part) if part.isdecimal() else part for part in path.split("/")]
    for part in before:
        inside = inside[part]
    if value is GONE:
        del inside[last]
    else:
        inside[last] = value(inside[last]) if callable(value) else value
    return whole


@pytest.mark.slow
@pytest.mark.parametrize(("says", "path", "value"), BREAKS, ids=[says for says, *_ in BREAKS])
def test_a_break_is_found(says: str, path: str, value: Any, present: dict[str, Any]) -> None:
    found = Comparison(present, edited(present, path, value)).breaks()
    assert any(says in each for each in found), found


@pytest.mark.slow
@pytest.mark.parametrize(
    ("path", "value"),
    [
        ("modules/paxos_ray/more", {"is": "value", "value": 1}),
        (f"{ISLAND}/more", {"is": "value"}),
        (f"{ISLAND}/scale/arguments", lambda old: [*old, FIRST]),
        (LIMITS, lambda old: [*old, "more"]),
        (f"{SCALE}/options/--more", {"required": False}),
        ("exits", lambda old: [*old, 7]),
    ],
)
def test_additions_break_nothing(path: str, value: Any, present: dict[str, Any]) -> None:
    assert Comparison(present, edited(present, path, value)).breaks() == []


OLD = {"code": 0, "keys": {"": ["dict"], "leader": ["str"], "rate": ["float"]}}


@pytest.mark.parametrize(
    ("code", "printed", "says"),
    [
        (4, {"leader": "a", "rate": 1.5}, "exits with 4, and did with 0"),
        (0, {"rate": 1.5}, "has no leader any more"),
        (0, {"leader": 7, "rate": 1.5}, "leader is int, and was str"),
        (0, {"leader": None, "rate": 1.5}, "leader is NoneType, and was str"),
        (0, {"leader": "a", "rate": 1, "more": 1}, None),
    ],
)
def test_the_output_of_commands_is_compared(
    code: int, printed: dict[str, Any], says: str | None
) -> None:
    came = {"code": code, "keys": commands.keys_of(json.dumps(printed))}
    found = list(outcome("status", OLD, came))
    assert (found == []) if says is None else (len(found) == 1 and says in found[0]), found
