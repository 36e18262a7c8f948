"""The operator's program: all calls of paxos_ray are made in a process that can be killed."""

import functools
import time
from collections.abc import Callable
from typing import Any
from unittest import mock

import ray

import paxos_ray
from paxos_ray.handles import large_map
from tests.operations.classes import Application
from tests.operations.ledger import CLASSES, LOST, State, Violation, Write
from tests.support.soon import SOON_S, until


def large_value(number: int) -> bytes:
    """The value that a write puts into the large map. Its file can be found by this content."""
    return f"<value {number}>".encode() * 200


def _number_of(value: bytes) -> int | str:
    digits = value[7:].partition(b">")[0]
    return int(digits) if digits.isdigit() and value == large_value(int(digits)) else "garbage"


class _Program:
    def __init__(self, application: Application) -> None:
        self._load = functools.cache(application.load)
        self._island: Any = None

    def module(self, function: str, *args: Any, **kwargs: Any) -> Any:
        """Call a function of `paxos_ray`. If it returns an island, later calls are for that."""
        result = getattr(paxos_ray, function)(*args, **kwargs)
        if not isinstance(result, paxos_ray.Island):
            return result
        self._island = result
        return None

    def island(self, method: str, *args: Any, **kwargs: Any) -> Any:
        """Call a method of the island."""
        return getattr(self._island, method)(*args, **kwargs)

    def settings(self) -> Any:
        return self._island.ask("progress", time.monotonic() + SOON_S).settings

    def write(self, write: Write, state: State) -> None:
        """Make this write. `state` is the ledger before it."""
        island, (kind, number, key, delete) = self._island, write
        match kind:
            case "counter":
                island.counter(kind).increment(number)
            case "map":
                entries = island.map(kind)
                entries.delete(key) if delete else entries.put(key, number)
            case "large":
                values = island.large_map(kind)
                values.delete(key) if delete else values.put(key, large_value(number))
            case "set":
                island.set(kind).remove(key) if delete else island.set(kind).add(key)
            case "list":
                island.list(kind).append(number)
            case "queue":
                island.queue(kind).put(number)
            case "sequence":
                island.sequence(kind).reserve(number)
            case "lock":  # its state cannot be read, but it shows in the next fencing token
                with island.lock(kind) as token:
                    if token <= state["lock"]:
                        raise Violation(f"the fencing token {token} follows {state['lock']}")
            case "deploy":
                module = self._load(0)
                classes = module.Diary, module.Till, module.library.Meter
                island.deploy(key, classes[CLASSES.index(key)])
            case "upgrades":
                self.upgrade(state["upgrades"] + 1)
            case _:
                island.get(kind).add(number)

    def upgrade(self, upgrades: int) -> None:
        """Upgrade the diary to this version of its class."""
        module = self._load(upgrades)
        self._island.upgrade("diary", module.Diary, module.migrate)

    def read(self, expect_loss: bool) -> State:
        """The content of all objects, once the diary's timers have fired."""
        island = self._island
        objects = island.objects()

        def content(kind: str, empty: Any, read: Callable[[Any], Any]) -> Any:
            return read(getattr(island, kind)(kind)) if kind in objects else empty

        found = {
            "counter": island.counter("counter").value(),
            "map": content("map", {}, lambda entries: {k: v for k, v, _ in entries.range()[0]}),
            "set": content("set", set(), lambda members: set(members.members())),
            "list": content("list", [], lambda items: items.items()),
            "queue": content("queue", [], lambda queue: [item[1] for item in queue.peek(10_000)]),
            "sequence": content("sequence", 1, lambda sequence: sequence.next()),
            "large": self._read_large(expect_loss),
            "upgrades": 0,
        }
        if "diary" in objects:
            diary = island.get("diary")
            until(lambda: diary.read() is not None)
            upgrades, migrations = diary.upgrades()
            if migrations != upgrades:
                raise Violation(f"migrate has run {migrations} times in {upgrades} upgrades")
            found["upgrades"] = upgrades
        return found | {k: island.get(k).read() if k in objects else None for k in CLASSES}

    def _read_large(self, expect_loss: bool) -> dict[str, int | str]:
        values, found = self._island.large_map("large"), {}
        with mock.patch.object(large_map, "PATIENCE_S", 1 if expect_loss else large_map.PATIENCE_S):
            for key in values.sizes():
                try:
                    found[key] = _number_of(values.get(key))
                except paxos_ray.ValueLost as error:
                    if repr(key) not in str(error):
                        raise Violation(f"the error does not name {key!r}: {error}") from None
                    found[key] = LOST
        return found


class Program:
    """A new process with the methods of `_Program`. They raise what they raise there."""

    def __init__(self, application: Application) -> None:
        self._actor = _ProgramActor.remote(application)

    def __getattr__(self, method: str) -> Callable[..., Any]:
        def call(*args: Any, **kwargs: Any) -> Any:
            try:
                result = getattr(self._actor, method).remote(*args, **kwargs)
                return ray.get(result, timeout=SOON_S + 30)
            except ray.exceptions.RayTaskError as error:
                raise error.cause from error
            except ray.exceptions.GetTimeoutError:
                raise Violation(f"this call hangs: {method}{args[:2]}") from None

        return call

    def kill(self) -> None:
        ray.kill(self._actor)


_ProgramActor = ray.remote(num_cpus=0, max_concurrency=4)(_Program)
