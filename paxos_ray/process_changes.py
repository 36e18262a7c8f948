"""Replaces functions of Python and of libraries in this process, and puts the originals back.

Code that relies on the replacements has a `Hold`: a test island until it is shut down, and a host
for ever. They are undone when the last hold is released.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Callable, Mapping
from contextlib import ExitStack
from dataclasses import dataclass, field
from typing import Any, Final

_ABSENT: Final = object()


@dataclass(slots=True)
class _Attribute:
    """An attribute that was replaced. `originals` has what each replacement has displaced. There
    are several only if other code had patched the attribute when one was to be undone."""

    owner: Any
    name: str
    originals: list[tuple[object, object]] = field(default_factory=list)
    is_wanted: bool = False

    def undo(self) -> None:
        """A patch of other code stays. It may call the replacement, which therefore still works."""
        self.is_wanted = False
        for index, (replacement, original) in reversed(list(enumerate(self.originals))):
            if vars(self.owner).get(self.name) is replacement:
                del self.originals[index]
                if original is _ABSENT:
                    delattr(self.owner, self.name)
                else:
                    setattr(self.owner, self.name, original)


_lock = threading.RLock()  # the garbage collector may release a hold at any moment
_attributes: dict[tuple[int, str], _Attribute] = {}
_holds: set[Hold] = set()


def replace(owner: Any, name: str, wrap: Callable[[Any], object], *default: object) -> None:
    """Set an attribute to `wrap(its value)`, unless that has been done, and not been undone. Raises
    `AttributeError` for a missing attribute without a `default`."""
    with _lock:
        attribute = _attributes.setdefault((id(owner), name), _Attribute(owner, name))
        if not attribute.is_wanted:
            attribute.undo()  # a patch that has ended since may have put a replacement back
            replacement = wrap(getattr(owner, name, *default))
            attribute.originals.append((replacement, vars(owner).get(name, _ABSENT)))
            setattr(owner, name, replacement)
            attribute.is_wanted = True


def set_variables(variables: Mapping[str, str], until: ExitStack) -> None:
    """Set environment variables `until` a stack is closed. A variable that other code has changed
    by then is left alone."""
    with _lock:
        for name, value in variables.items():
            if (original := os.environ.get(name)) != value:
                os.environ[name] = value
                until.callback(_restore_variable, name, value, original)


def _restore_variable(name: str, value: str, original: str | None) -> None:
    if os.environ.get(name) != value:
        return
    if original is None:
        del os.environ[name]
    else:
        os.environ[name] = original


class Hold:
    """Keeps all replacements in place until `release`, or the end of its `with` block."""

    def __init__(self) -> None:
        with _lock:
            _holds.add(self)

    def __enter__(self) -> None:
        pass

    def __exit__(self, *_: object) -> None:
        self.release()

    def release(self) -> None:
        """Undo all replacements if no other hold is left."""
        with _lock:
            _holds.discard(self)
            if not _holds:
                for attribute in _attributes.values():
                    attribute.undo()
