"""Other threads change classes, modules and global values while a host reads them.

The tests make such a change between two lines of the package, where Python may switch threads.
"""

import ast
import copyreg
import itertools
import sys
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from types import FrameType
from typing import Any

import pytest

import paxos_ray
from paxos_ray.durable.states.state_pickling import StateLoader
from paxos_ray.machines.user_code.applications import key_of
from paxos_ray.machines.user_code.by_value import Catalogue, pack
from paxos_ray.machines.user_code.bytecode import methods_in
from paxos_ray.machines.user_code.checks.class_survey import survey_of
from paxos_ray.machines.user_code.digests.fingerprint import fingerprint
from paxos_ray.machines.user_code.digests.structural_digest import differences, examine_class
from paxos_ray.machines.user_code.reductions.common import members_of

PACKAGE = Path(paxos_ray.__file__).parent


@contextmanager
def between_lines(interrupt: Callable[[FrameType], object]) -> Iterator[None]:
    def trace(frame: FrameType, event: str, _: object) -> Any:
        if event == "line":
            interrupt(frame)
        return trace if frame.f_code.co_filename.startswith(str(PACKAGE)) else None

    before = sys.gettrace()
    sys.settrace(trace)
    try:
        yield
    finally:
        sys.settrace(before)


def loads_while_storing(line: int) -> bool:
    """Load a state, and store the first instance of its class before the line of this number.
    Returns whether loading had that many lines."""

    def tally_class() -> Any:
        class Tally:
            total = 0

        return Tally

    earlier, present = tally_class(), tally_class()
    stored = earlier()
    stored.total = 7
    state = pack(stored, Catalogue({key_of(earlier): earlier}))
    lines = itertools.count()
    # Pickle calls this for the first instance. It adds `__slotnames__` to the class.
    note_slots = copyreg._slotnames  # type: ignore[attr-defined]
    with between_lines(lambda _: next(lines) == line and note_slots(present)):
        loaded = StateLoader(Catalogue({key_of(present): present})).load_complete(state)
    assert (type(loaded), loaded.total) == (present, 7)
    return "__slotnames__" in vars(present)


def test_a_state_is_loaded_while_another_thread_stores_the_first_of_its_class() -> None:
    line = 0
    while loads_while_storing(line):
        line += 1
    assert line > 20


@pytest.mark.parametrize(
    "finds_all",
    [
        pytest.param(lambda cls: cls.pay in list(methods_in(cls)), id="methods"),
        pytest.param(lambda cls: cls.pay in survey_of(cls).functions, id="survey"),
        pytest.param(lambda cls: examine_class(cls)[1] == [cls], id="classes"),
        pytest.param(fingerprint, id="fingerprint"),
        pytest.param(lambda cls: differences(cls, cls), id="differences"),
        pytest.param(lambda cls: members_of(cls()) is not None, id="exception"),
    ],
)
def test_a_class_is_read_while_it_and_its_values_grow(finds_all: Callable[[Any], object]) -> None:
    class Declined(Exception):
        __slots__ = ("code",)
        cache: Any = {"a": 1, "b": 2}  # noqa: RUF012 - shared on purpose
        seen: Any = {"a", "b"}  # noqa: RUF012 - likewise

        def pay(self) -> None:
            pass

    visits = Counter[object]()

    def grow(frame: FrameType) -> None:
        visits[frame.f_code, frame.f_lineno] += 1
        if visits[frame.f_code, frame.f_lineno] <= 3:  # or reading would never catch up
            name = f"added_{len(Declined.cache)}"
            setattr(Declined, name, None)
            Declined.cache[name] = None
            Declined.seen.add(name)

    with between_lines(grow):
        assert finds_all(Declined)


def is_live_namespace(node: ast.expr) -> bool:
    """Whether this is a dict that other threads can change, or a view of one."""
    match node:
        case ast.Call(func=ast.Attribute(value=owner, attr="items" | "keys" | "values")):
            return is_live_namespace(owner)
        case ast.Call(func=ast.Name(id="vars")):
            return ast.unparse(node) != "vars(self)"
        case ast.Attribute(attr=name):
            return name in ("__dict__", "__globals__") or ast.unparse(node) == "sys.modules"
    return False


def test_no_loop_runs_over_a_namespace_without_copying_it() -> None:
    loops = [
        f"{path.relative_to(PACKAGE)}:{node.iter.lineno}"
        for path in sorted(PACKAGE.rglob("*.py"))
        if any(
            word in path.read_text() for word in ("vars(", "__dict__", "__globals__", ".modules")
        )
        for node in ast.walk(ast.parse(path.read_text()))
        if isinstance(node, ast.For | ast.comprehension) and is_live_namespace(node.iter)
    ]
    assert loops == [], "call copy() first, which no other thread can interrupt"
