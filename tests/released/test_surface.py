"""The API of earlier releases still works: names, arguments, fields, errors and commands."""

from __future__ import annotations

import copy
import json
import re
from pathlib import Path
from typing import Any

import pytest

from tests.released import commands
from tests.released.compare import Comparison, outcome

RELEASES = sorted(path.parent for path in Path(__file__).parent.glob("*/surface.json"))

SMALLER = "the search ends within a minute, and does what it did when given the old numbers"
INTENDED = {
    "the environment variable PAXOS_RAY_POLLING is not looked at any more": (
        "it switched polling off, and no process polls any more"
    ),
    "`paxos_ray.machines.Replica.deployed.timers` is no `typing.Generic` any more: `isinstance "
    "typing.Generic` misses it": "that base only served type checkers, and had no parameter left",
    "`paxos_ray.NestedObjectRef` is gone: importing it fails": (
        "what it warned of is an error now, as the changelog says"
    ),
    "`paxos_ray.ActorHandle.__getattr__.references.warn_of_nested` is gone: AttributeError": (
        "only handles called it, and the reference never had it"
    ),
    "the default of `paxos_ray.simulation.Bounds(changes=…)` is 0, and was 1": SMALLER,
    "the default of `paxos_ray.simulation.Bounds(faults=…)` is 0, and was 1": SMALLER,
    "the default of `paxos-ray explore --changes` is 0, and was 1": SMALLER,
    "the default of `paxos-ray explore --faults` is 0, and was 1": SMALLER,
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

UNSEEN = {
    r"the default of `.*\.options\((overload|in_parents_place)=…\)` is None,": (
        "None keeps the method's value, which at first is the former default"
    ),
    r"(the default of )?`paxos_ray\.(machines\.)?(LEVEL|(decode|Context)\(level=…\))` is \d+,": (
        "each feature level knows all that earlier ones knew"
    ),
    r"`paxos_ray\.(core\.Legislator\.log\.(after|since)|machines\.read_entry|Context)\b.*promise": (
        "the argument is called `position` now, and taken by either name: tests/core/test_renamed"
    ),
    r"`paxos_ray\.Government(\(promise=…\)`|`: a new argument, 'position')": (
        "the field is taken by either name: tests/core/test_renamed"
    ),
    r"`paxos_ray\.procession\.(Shifter|Walk)\b.*(queue|node)": (
        "both take what they took; a base class of the queue is named where the queue was"
    ),
    r"`paxos_ray\.machines\.\w+\.(changes|queries)(` (gives no Method|is no `typing\.Generic`)"
    r"|\.(consistency|options|options_of|patience_s)` is gone)": (
        "another class of the same name was described"
    ),
    r"`paxos_ray\.LargeMap\.idempotency_key(\.attach_to_standard` is gone|` is unpacked)": (
        "only handles used it, and the reference never had it"
    ),
    r"`paxos_ray\.machines\.\w+\.owned\.of` is gone": (
        "only queues and rate limiters called it, and the reference never had it"
    ),
    r"`paxos_ray\.machines\.(Election|Lock|Semaphore)\.load_single` is gone": (
        "only `load` of the same class called it"
    ),
    r"`paxos_ray\.(Actor|Run|Step)Context\.(closed|deletes|messages|timers|send|is_of|note_call"
    r"|(id|key|waits)_for|id_for_run|\w+_on|keeps_waiting|may_repeat|waiting_writes)` is gone": (
        "only handles and hosts used these members, and the reference never had them"
    ),
}
"""Patterns of differences that no program can notice, with the reason. They match the beginning of
a sentence."""


def is_intended(difference: str) -> bool:
    return difference in INTENDED or any(re.match(pattern, difference) for pattern in UNSEEN)


@pytest.fixture(scope="module")
def present() -> dict[str, Any]:
    return commands.present()


def offered(release: Path) -> dict[str, Any]:
    surface: dict[str, Any] = json.loads((release / "surface.json").read_text("utf-8"))
    return surface


@pytest.mark.slow
@pytest.mark.parametrize("release", RELEASES, ids=lambda path: path.name)
def test_the_api_of_earlier_releases_is_complete(release: Path, present: dict[str, Any]) -> None:
    broken = Comparison(offered(release), present).breaks()
    assert [each for each in broken if not is_intended(each)] == []


@pytest.mark.slow
@pytest.mark.usefixtures("cluster")
def test_the_json_output_of_commands_is_compatible(name: str) -> None:
    came = commands.outcomes(name, Path(__file__).parent)  # with the records of all releases
    for release in RELEASES:
        for command, old in offered(release)["outcomes"].items():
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
