"""Ray and users call `inspect.signature`, which fails on a name imported under `TYPE_CHECKING`."""

import ast
import inspect
import re
from collections.abc import Iterable, Iterator
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from typing import Any

import pytest

import paxos_ray
from paxos_ray.coordinator.coordinator import CoordinatorActor
from paxos_ray.coordinator.deputy import DeputyActor
from paxos_ray.durable.island_actors import HostIsland

SOURCE = Path(paxos_ray.__file__).parent
SUBMITTERS = {"as_remote", "create_actor", "run_on_node", "run_on_nodes", "start", "_start_actor"}
"""The functions that pass one of their arguments to `ray.remote`."""


def unevaluable(definitions: Iterable[Any]) -> list[str]:
    """Return the functions, constructors and methods whose signatures cannot be read."""
    found = []
    for definition in definitions:
        members = inspect.getmembers(definition) if inspect.isclass(definition) else []
        for member in (definition, *(value for _, value in members)):
            if inspect.isfunction(member) or inspect.ismethod(member):
                try:
                    inspect.signature(member)
                except NameError as error:
                    found.append(f"{member.__module__}.{member.__qualname__}: {error}")
    return found


def given_to_ray() -> Iterator[Any]:
    """Yield the functions and classes that a call to one of the `SUBMITTERS` names."""
    for path in SOURCE.rglob("*.py"):
        source = path.read_text()
        if not re.search(rf"\b({'|'.join(SUBMITTERS)})[(,]", source):
            continue
        module = ".".join(path.relative_to(SOURCE.parent).with_suffix("").parts)
        for call in ast.walk(ast.parse(source)):
            if isinstance(call, ast.Call):
                names = [ast.unparse(part) for part in (call.func, *call.args)]
                if SUBMITTERS & {name.removeprefix("paxos_ray.") for name in names}:
                    members = vars(import_module(module))
                    yield from (members[name] for name in names[1:] if name in members)


@pytest.mark.parametrize("name", ["", ".agents", ".core", ".http", ".procession", ".testing"])
def test_the_annotations_of_public_names_evaluate(name: str) -> None:
    if name == ".agents" and not find_spec("pydantic_ai"):
        pytest.skip("needs the agents extra")
    package = import_module(f"paxos_ray{name}")
    found = unevaluable(getattr(package, each) for each in package.__all__)
    assert [each for each in found if not re.search(r"\._[a-z]\w*:", each)] == []  # not private


def test_the_annotations_of_a_hosts_island_evaluate() -> None:
    assert unevaluable([HostIsland]) == []


@pytest.mark.slow
def test_the_annotations_of_ray_actors_and_tasks_evaluate() -> None:
    definitions = {each.__name__: each for each in given_to_ray() if callable(each)}
    assert definitions.keys() >= {"CitizenActor", "DetachedStep", "HostActor", "count_words"}
    assert unevaluable([CoordinatorActor, DeputyActor, *definitions.values()]) == []
