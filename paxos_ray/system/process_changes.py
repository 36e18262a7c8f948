"""Monkeypatches Python and library functions in this process, and restores them.

Code that relies on the patches takes a `Hold`. A test island keeps its hold until shutdown, and a
host keeps it forever. The patches are undone when the last hold is released.
"""

import os
import threading
from collections.abc import Callable, Mapping
from contextlib import ExitStack
from dataclasses import dataclass, field
from typing import Any, Final

from paxos_ray.system.fork_safety import module_lock

_ABSENT: Final = object()


@dataclass(slots=True)
class _Attribute:
    """A patched attribute.

    `originals` pairs each replacement with the value it replaced. It has several entries only if
    other code had patched the attribute when a replacement was due to be undone.
    """

    owner: Any
    name: str
    originals: list[tuple[object, object]] = field(default_factory=list)
    is_wanted: bool = False

    def undo(self) -> None:
        """Restore the original value, unless other code has patched the attribute.

        Such a patch may call our replacement, which therefore keeps working.
        """
        self.is_wanted = False
        for index, (replacement, original) in reversed(list(enumerate(self.originals))):
            if vars(self.owner).get(self.name) is replacement:
                del self.originals[index]
                if original is _ABSENT:
                    delattr(self.owner, self.name)
                else:
                    setattr(self.owner, self.name, original)


# The garbage collector may release a hold at any moment.
_lock = module_lock(globals(), "_lock", threading.RLock)
_attributes: dict[tuple[int, str], _Attribute] = {}
_holds: set[Hold] = set()


def replace(owner: Any, name: str, wrap: Callable[[Any], object], *default: object) -> None:
    """Set an attribute to `wrap(its value)`, unless it is already patched.

    Raises `AttributeError` if the attribute is missing and there is no `default`.
    """
    with _lock:
        attribute = _attributes.setdefault((id(owner), name), _Attribute(owner, name))
        if not attribute.is_wanted:
            attribute.undo()  # removing a third-party patch may have reinstated ours
            replacement = wrap(getattr(owner, name, *default))
            attribute.originals.append((replacement, vars(owner).get(name, _ABSENT)))
            setattr(owner, name, replacement)
            attribute.is_wanted = True


def set_variables(variables: Mapping[str, str], until: ExitStack) -> None:
    """Set environment variables, restoring them when the `until` stack closes.

    A variable that other code has changed by then is left alone.
    """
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
    """Keeps all patches in place until `release` is called or its `with` block exits."""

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
