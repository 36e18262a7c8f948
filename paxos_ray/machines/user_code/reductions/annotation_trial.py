"""Decides which annotations can be added to a pickle.

Few programs read their annotations, so an annotation must never keep code from being deployed.
One that cannot be sent becomes a forward reference, which raises `NameError` if it is evaluated.
"""

import sys
from annotationlib import ForwardRef, type_repr
from collections.abc import Callable
from typing import Any, Final

from paxos_ray.machines.user_code.annotations import signature_of

MAX_BYTES: Final = 1 << 18
"""How much one annotation may add to a pickle."""

_KNOWN_METACLASSES: Final = sys.stdlib_module_names | {"pydantic", "typing_extensions"}


class Trial:
    """Pickles annotations as `pickler` would, and discards the result."""

    def __init__(self, pickler: Any) -> None:
        self.is_running = False
        """While this is set, no annotations are added. Each gets its own trial later."""
        self.pickling: Any = sys.modules[pickler.dispatch_table[property].__module__]
        """The pickler's copy of cloudpickle."""
        self._reduce = pickler.reducer_override
        self._pickler: Any = None  # reused, so that each class is tried once
        self._bytes_left = 0

    @staticmethod
    def of(reduce: Callable[[Any], Any]) -> Trial:
        """Return the trial for the pickler that the method `reduce` belongs to."""
        pickler = reduce.__self__  # type: ignore[attr-defined]
        trial: Trial = vars(pickler).get("trial") or Trial(pickler)
        pickler.trial = trial
        return trial

    def passes(self, annotation: Any) -> bool:
        """Return whether an annotation can be sent."""
        if self.is_running:
            return False
        if self._pickler is None:
            self._pickler = self.pickling.Pickler.__new__(self.pickling.Pickler)
            self._pickler.reducer_override = self._reduce_loadable
            self._pickler.__init__(self, protocol=5)
        self.is_running, self._bytes_left = True, MAX_BYTES
        try:
            self._pickler.dump(annotation)
        except Exception:  # noqa: BLE001 - pickling runs the user's code
            self._pickler = None  # its memo contains objects that were not written in full
        finally:
            self.is_running = False
        return self._pickler is not None

    def sendable(self, annotation: Any) -> Any:
        """Return an annotation, or a forward reference if it cannot be sent."""
        if self.passes(annotation):
            return annotation
        # No module defines this name, so it cannot resolve to the wrong type.
        words = "".join(each if each.isalnum() else "_" for each in type_repr(annotation)[:80])
        return ForwardRef(f"unpicklable_{words}")

    def write(self, data: Any) -> None:
        """Count the pickler's output."""
        self._bytes_left -= memoryview(data).nbytes
        if self._bytes_left < 0:
            raise ValueError("the annotation is too large")

    def _reduce_loadable(self, value: Any) -> Any:
        """Reduce a value, rejecting a class that cloudpickle may be unable to create again.

        Cloudpickle creates a class with no attributes and no keywords, which fails for the model
        of an ORM, for example.
        """
        reduced = self._reduce(value)
        if isinstance(value, type) and type(reduced) is tuple:
            if reduced[0] is self.pickling._make_skeleton_class:  # noqa: SLF001
                if type(value).__module__.partition(".")[0] not in _KNOWN_METACLASSES:
                    raise TypeError("its metaclass may need its attributes")
                hook = super(value, value).__init_subclass__  # type: ignore[arg-type]
                if hasattr(hook, "__func__"):
                    signature_of(hook).bind()
        return reduced
