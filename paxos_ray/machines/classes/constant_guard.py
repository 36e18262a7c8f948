"""Detects and rolls back changes to a deployed class's constants.

A constant is anything the methods use other than `self`: class attributes, global variables,
closure variables and default arguments. Constants are deployed with the class but not replicated,
so a new citizen sees their values as of deployment. Citizens would diverge if a method modified
one. The guard checks for changes after each call and rolls them back.

Only mutable constants are compared: collections such as lists and dicts, instances of user classes,
and names that the code assigns to. Most classes have none and incur no overhead. For the others,
the check takes 0.5 µs per call, plus 0.7 µs per 1,000 numbers in lists or 12 µs per 1,000 dict
keys, up to 25 µs. Larger constants are compared only by length, although `paxos_ray.testing.twice`
compares everything.
"""

from collections.abc import Callable, Iterable, Sequence
from typing import Any

from paxos_ray.machines.classes.results import Refused
from paxos_ray.machines.errors import ConstantChanged
from paxos_ray.machines.user_code.checks.constant_finder import MAX_COST, find_constants


class ConstantGuard:
    """A class's constants and the values they had when the guard was created."""

    __slots__ = ("_checks", "_cls", "_constants", "_functions", "guarded", "has_blind_spots")

    def __init__(self, cls: type, functions: Iterable[Any] = ()) -> None:
        """Find the constants of `cls` and of the `functions` that will be called."""
        self.guarded = False
        """Whether calls are forbidden to modify constants (feature level 2 and later)."""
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
        """Return `work()`. If it modifies a constant, roll back and raise `Refused`."""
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
        """Run a query under `watch`. Queries must not modify constants at any feature level."""
        return (self if self.guarded else ConstantGuard(self._cls, self._functions)).watch(work)

    def unchanged(self, checks: Sequence[Callable[[], bool]] | None = None) -> bool:
        """Return whether all constants are unchanged, using `checks` or a full comparison."""
        try:
            for check in checks or [constant.is_unchanged for constant in self._constants]:
                if not check():
                    return False
        except Exception:  # noqa: BLE001 - this compares instances of user classes
            return False
        return True

    def changed(self) -> ConstantChanged | None:
        """Roll back all changes. Returns an error for the first differing constant, or None."""
        name = self.restore()
        if name is None:
            return None
        return ConstantChanged(
            f"{name} was changed by a method, and the change was undone: it is not replicated, so "
            "new citizens would not have it. Keep in `self` what methods change"
        )

    def restore(self) -> str | None:
        """Roll back all changes. Returns the name of the first differing constant, or None."""
        first_changed = None
        for constant in self._constants:
            try:
                if constant.is_unchanged():
                    continue
                equal = constant.is_equal()
            except Exception:  # noqa: BLE001 - this compares instances of user classes
                equal = False
            constant.restore()
            if not equal and first_changed is None:
                first_changed = constant.name
        return first_changed
