"""Notices and undoes changes to a deployed class's constants: all that its methods use except
`self`.

These are class attributes, global variables, variables of enclosing functions, and default
arguments. They are deployed with the class, but not replicated: a new citizen has them as they were
deployed. So citizens would differ after a method changed one. Such a change is found after each
call, and undone.

Only mutable constants are compared: lists, dicts and the like, users' own objects, and names that
the code assigns to. Most classes have none, which costs nothing. Comparing others takes 0.5 µs per
call, and 0.7 µs for each 1,000 numbers in lists or 12 µs for each 1,000 keys of dicts, up to 25 µs.
Of larger constants only the length is compared; `paxos_ray.testing.twice` compares all.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Any

from paxos_ray.machines.classes.constant_finder import MAX_COST, find_constants
from paxos_ray.machines.classes.results import Refused
from paxos_ray.machines.errors import ConstantChanged


class ConstantGuard:
    """The constants of a class, with their values from when the guard was created."""

    __slots__ = ("_checks", "_cls", "_constants", "_functions", "guarded", "has_blind_spots")

    def __init__(self, cls: type, functions: Iterable[Any] = ()) -> None:
        """`functions` are the functions that will be called."""
        self.guarded = False
        """Whether calls may not change constants, which is so from feature level 2 on."""
        self._cls, self._functions = cls, tuple(functions)
        self._constants, self.has_blind_spots = find_constants(self._cls, self._functions)
        self._checks: list[Callable[[], bool]] = []
        budget = MAX_COST
        for constant in self._constants:
            if constant.cost <= budget or constant.looks_unchanged is None:
                budget -= constant.cost
                self._checks.append(constant.is_unchanged)
            else:
                self._checks.append(constant.looks_unchanged)
                self.has_blind_spots = True

    def __bool__(self) -> bool:
        return bool(self._constants)

    def watch(self, work: Callable[[], Any]) -> Any:
        """Return the result of `work`. If it changes a constant, undo that and raise `Refused`."""
        try:
            result = work()
        except BaseException:
            self.restore()
            raise
        if not self.unchanged(self._checks):
            error = self.changed()
            if error is not None:
                raise Refused(error)
        return result

    def watch_query(self, work: Callable[[], Any]) -> Any:
        """Run a query as `watch` runs other work. Queries may not change constants at any feature
        level."""
        return (self if self.guarded else ConstantGuard(self._cls, self._functions)).watch(work)

    def unchanged(self, checks: Sequence[Callable[[], bool]] | None = None) -> bool:
        """Whether no constant has changed, by these `checks`, or by comparing all in full."""
        try:
            for check in checks or [constant.is_unchanged for constant in self._constants]:
                if not check():
                    return False
        except Exception:  # noqa: BLE001 - values of users' classes are compared
            return False
        return True

    def changed(self) -> ConstantChanged | None:
        """Undo all changes. Returns the error for the first constant whose value differed, or
        None."""
        name = self.restore()
        if name is None:
            return None
        return ConstantChanged(
            f"{name} was changed by a method, and the change was undone: it is not replicated, so "
            "new citizens would not have it. Keep in `self` what methods change"
        )

    def restore(self) -> str | None:
        """Undo all changes. Returns the name of the first constant whose value differed, or
        None."""
        first_changed = None
        for constant in self._constants:
            try:
                if constant.is_unchanged():
                    continue
                equal = constant.is_equal()
            except Exception:  # noqa: BLE001 - values of users' classes are compared
                equal = False
            constant.restore()
            if not equal and first_changed is None:
                first_changed = constant.name
        return first_changed
