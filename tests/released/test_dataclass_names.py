"""Releases 0.3 to 0.7 renamed functions that all dataclasses share, after whichever of their own
modules was imported last. The classes that they deployed still count as unchanged."""

from __future__ import annotations

import dataclasses
import pkgutil
from collections.abc import Iterator
from contextlib import contextmanager
from types import FunctionType
from typing import Any

import pytest

from paxos_ray.handles import objects
from paxos_ray.machines.classes import upgrade
from paxos_ray.machines.user_code.digests import fingerprint
from paxos_ray.machines.user_code.digests.structural_digest import StructureReader
from paxos_ray.released_names import NAMES
from paxos_ray.testing import LocalIsland
from tests.released.evaluation import evaluate, run_here

PROGRAM = """
from dataclasses import dataclass
from paxos_ray import replicated

@dataclass(frozen=True, slots=True)
class Price:
    cents: int

@replicated
class Till:
    def __init__(self):
        self.price = Price(1)

    def cents(self):
        return self.price.cents + {extra}

def migrate(till, release={extra}):
    till.price = Price(100 * till.price.cents)
    return till
"""

IMPORTS = [
    "wire.settings",
    "wire.reports",
    "machines.replica.log_entries",
    "client.streams.event_buffer",
    "island.status",
    "island.recovery_plan",
]


def program(extra: int = 0) -> tuple[Any, Any]:
    names = run_here(PROGRAM.format(extra=extra))
    return names["Till"], names["migrate"]


@contextmanager
def as_in_0_7(module: str, owner: str) -> Iterator[None]:
    """Within this, the shared functions are named after `owner`, and digests have that name."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(fingerprint.CodeReader, "_function_name", StructureReader._function_name)
        for name in vars(dataclasses).keys() & fingerprint._SHARED_FUNCTIONS:
            patch.setattr(vars(dataclasses)[name], "__module__", f"paxos_ray.actors.{module}")
            patch.setattr(vars(dataclasses)[name], "__qualname__", f"{owner}.{name}")
        yield


def test_no_function_of_another_package_is_renamed() -> None:
    for names in NAMES.values():
        for module, name in names.values():
            named = pkgutil.resolve_name(f"{module}:{name}")
            for method in vars(named).values() if isinstance(named, type) else ():
                # A function that is made for one class has `<locals>` in the name of its code.
                if isinstance(method, FunctionType) and "<" not in method.__code__.co_qualname:
                    home = method.__globals__["__name__"]
                    assert home.startswith("paxos_ray") or method.__module__ == home, method


@pytest.mark.slow
def test_each_fingerprint_that_an_earlier_release_gives_is_known() -> None:
    source = f"""{PROGRAM.format(extra=0)}
import importlib
from paxos_ray.machines.pickling.fingerprint import fingerprint

def after(module):
    importlib.import_module("paxos_ray." + module)
    return fingerprint(Till)
"""
    stored = evaluate("0.7.0", source, "{fingerprint(Till), *map(after, argument)}", IMPORTS)
    assert len(stored) > 3
    assert stored <= set(fingerprint.fingerprints(program()[0]))


@pytest.mark.parametrize("leader", ["present", "0.7"])
def test_a_replicated_class_is_unchanged(
    paxos_island: LocalIsland, leader: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    with as_in_0_7("status", "NodeStatus"):
        paxos_island.deploy("till", program(1)[0])
        assert paxos_island.upgrade("till", *program()).cents() == 100
    if leader == "0.7":  # it finds that the loaded classes differ
        monkeypatch.setattr(upgrade, "_loaded_digest", lambda packed, _: packed)
    assert paxos_island.deploy("till", program()[0]).cents() == 100
    assert paxos_island.get("till", program()[0]).cents() == 100
    assert paxos_island.upgrade("till", *program()).cents() == 100
    assert paxos_island.upgrade("till", *program(2)).cents() == 10_002


def test_the_class_of_an_earlier_client_is_unchanged(paxos_island: LocalIsland) -> None:
    paxos_island.deploy("till", program()[0])
    with as_in_0_7("settings", "Wish"):
        sent = upgrade.successor_of(program()[0])
    assert objects._compare(paxos_island._client, "till", sent.fingerprint, sent.packed) == "same"


def test_durable_actors_are_unchanged(paxos_island: LocalIsland) -> None:
    def version(extra: int) -> int:
        return paxos_island.actors("tills", program(extra)[0]).status().version

    with as_in_0_7("status", "NodeStatus"):
        assert version(1) == 1
    with as_in_0_7("prospect", "Survivor"):
        assert version(0) == 2
    with as_in_0_7("settings", "Wish"):
        assert version(0) == 3
    assert version(0) == 3
    assert version(1) == 3, "older code does not replace newer code"
    assert version(2) == 4
