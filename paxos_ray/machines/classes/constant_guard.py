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

from paxos_ray.machines.classes.constant_finder import MOST, survey
from paxos_ray.machines.classes.results import Refused
from paxos_ray.machines.errors import ConstantChanged


class Constants:
    """The constants of a class, with their values from when this was made."""

    __slots__ = ("_checks", "_cls", "_functions", "_watched", "guarded")

    def __init__(self, cls: type, functions: Iterable[Any] = ()) -> None:
        """`functions` are the functions that will be called."""
        self.guarded = False
        """Whether calls may not change constants, which is so from feature level 2 on."""
        self._cls, self._functions = cls, tuple(functions)
        self._watched = survey(self._cls, self._functions)
        self._checks: list[Callable[[], bool]] = []
        left = MOST
        for each in self._watched:
            if each.parts <= left or each.roughly is None:
                left -= each.parts
                self._checks.append(each.same)
            else:
                self._checks.append(each.roughly)

    def __bool__(self) -> bool:
        return bool(self._watched)

    def watch(self, work: Callable[[], Any]) -> Any:
        """Return what `work` returns. If it changes a constant, undo that and raise `Refused`."""
        try:
            outcome = work()
        except BaseException:
            self.put_back()
            raise
        if not self.same(self._checks):
            changed = self.changed()
            if changed is not None:
                raise Refused(changed)
        return outcome

    def watch_query(self, work: Callable[[], Any]) -> Any:
        """As `watch`, for queries. They may not change constants at any feature level."""
        return (self if self.guarded else Constants(self._cls, self._functions)).watch(work)

    def same(self, checks: Sequence[Callable[[], bool]] | None = None) -> bool:
        """Whether no constant has changed, by these `checks`, or by comparing all in full."""
        try:
            for same in checks or [each.same for each in self._watched]:
                if not same():
                    return False
        except Exception:  # noqa: BLE001 - values of users' classes are compared
            return False
        return True

    def changed(self) -> ConstantChanged | None:
        """Undo all changes. Returns the error for the first constant whose value differed, or
        None."""
        name = self.put_back()
        if name is None:
            return None
        return ConstantChanged(
            f"{name} was changed by a method, and the change was undone: it is not replicated, so "
            "new citizens would not have it. Keep in `self` what methods change"
        )

    def put_back(self) -> str | None:
        """Undo all changes. Returns the name of the first constant whose value differed, or
        None."""
        changed = None
        for each in self._watched:
            try:
                if each.same():
                    continue
                alike = each.alike()
            except Exception:  # noqa: BLE001 - values of users' classes are compared
                alike = False
            each.restore()
            if not alike and changed is None:
                changed = each.name
        return changed
