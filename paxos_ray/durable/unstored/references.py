"""Finds the mutable objects that a value refers to, to tell whether two values share any."""

import asyncio
import gc
import logging
import sys
from collections.abc import Iterable
from contextlib import suppress
from contextvars import Context
from enum import Enum
from pathlib import PurePath
from types import CodeType, FrameType, FunctionType, ModuleType
from typing import Any, Final, NamedTuple

from paxos_ray.machines.values.scalar_types import ATOMS

COLLECTIONS: Final = "paxos_ray.durable.collections."
"""The prefix of the modules whose objects are part of an actor."""

# These belong to the process, and many of them lead to every object in it.
_NOT_OWNED: Final = (
    *(type, ModuleType, CodeType, FrameType, Enum, PurePath),
    *(Context, logging.Logger, asyncio.AbstractEventLoop),
)


class Parts(NamedTuple):
    """The mutable parts of a value.

    Attributes:
        objects: The objects, by ID.
        memory: The start and end addresses of the data in arrays and tensors, which views share.
    """

    objects: dict[int, object]
    memory: list[tuple[int, int]]

    def overlap(self, other: Parts) -> bool:
        """Return whether changing one of two values could change the other."""
        spans = [(*span, side) for side, each in enumerate((self, other)) for span in each.memory]
        ends = [0, 0]  # the highest address on each side so far
        for start, end, side in sorted(spans):
            if start < min(end, ends[1 - side]):
                return True
            ends[side] = max(ends[side], end)
        return not self.objects.keys().isdisjoint(other.objects)


def mutable_parts(values: Iterable[object], actor: object) -> Parts:
    """Return what `values` contain or refer to. The search includes `actor`, but ends there."""
    array: Any = getattr(sys.modules.get("numpy"), "ndarray", ())
    tensor: Any = getattr(sys.modules.get("torch"), "Tensor", ())
    parts = Parts({}, [])
    seen: dict[int, object] = {}  # holding an object keeps its ID from being reused
    pending: list[Any] = list(values)
    while pending:
        value = pending.pop()
        kind: Any = type(value)
        if kind in ATOMS or id(value) in seen:
            continue
        seen[id(value)] = value
        if value is actor:
            parts.objects[id(value)] = value
        elif kind is FunctionType:  # without its global variables
            pending += value.__closure__, value.__defaults__, value.__kwdefaults__
        elif _is_owned(kind):
            pending += gc.get_referents(value)
            is_tracked_by_identity = kind.__hash__ is object.__hash__ and gc.is_tracked(value)
            if kind.__hash__ is None or is_tracked_by_identity:
                parts.objects[id(value)] = value
            if issubclass(kind, array):  # the garbage collector does not look into arrays
                parts.memory.append(sys.modules["numpy"].lib.array_utils.byte_bounds(value))
                pending += value.base, value.tolist() if value.dtype.hasobject else None
            elif issubclass(kind, tensor):
                with suppress(RuntimeError):  # a sparse tensor has no single storage
                    storage = value.untyped_storage()
                    if start := storage.data_ptr():
                        parts.memory.append((start, start + storage.nbytes()))
    return parts


def _is_owned(kind: type) -> bool:
    module = str(kind.__module__)
    is_handle = module.startswith(("paxos_ray.", "ray.")) and not module.startswith(COLLECTIONS)
    return not (is_handle or module == "paxos_ray" or issubclass(kind, _NOT_OWNED))
