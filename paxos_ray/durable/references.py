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
from typing import Any, Final

from paxos_ray.machines.values.scalar_types import ATOMS

COLLECTIONS: Final = "paxos_ray.durable.collections."
"""The prefix of the modules whose objects are part of an actor."""

# These belong to the process, and many of them lead to every object in it.
_NOT_OWNED: Final = (
    *(type, ModuleType, CodeType, FrameType, Enum, PurePath),
    *(Context, logging.Logger, asyncio.AbstractEventLoop),
)


def mutable_parts(values: Iterable[object], actor: object) -> dict[int, object]:
    """Return the mutable objects that `values` contain or refer to, by ID.

    The result may include `actor`, but the search does not continue through it. Arrays and tensors
    also appear under the address of their memory, which their views share.
    """
    array: Any = getattr(sys.modules.get("numpy"), "ndarray", ())
    tensor: Any = getattr(sys.modules.get("torch"), "Tensor", ())
    parts: dict[int, object] = {}
    seen: dict[int, object] = {}  # holding an object keeps its ID from being reused
    pending: list[Any] = list(values)
    while pending:
        value = pending.pop()
        kind = type(value)
        if kind in ATOMS or id(value) in seen:
            continue
        seen[id(value)] = value
        if value is actor:
            parts[id(value)] = value
        elif kind is FunctionType:  # without its global variables
            pending += value.__closure__, value.__defaults__, value.__kwdefaults__
        elif _is_owned(kind):
            pending += gc.get_referents(value)
            is_tracked_by_identity = kind.__hash__ is object.__hash__ and gc.is_tracked(value)
            if kind.__hash__ is None or is_tracked_by_identity:
                parts[id(value)] = value
            if issubclass(kind, array):  # the garbage collector does not look into arrays
                parts[value.__array_interface__["data"][0]] = value
                pending += value.base, value.tolist() if value.dtype.hasobject else None
            elif issubclass(kind, tensor):
                with suppress(RuntimeError):  # a sparse tensor has no single storage
                    parts[value.untyped_storage().data_ptr() or id(value)] = value
    return parts


def _is_owned(kind: type) -> bool:
    module = str(kind.__module__)
    is_handle = module.startswith(("paxos_ray.", "ray.")) and not module.startswith(COLLECTIONS)
    return not (is_handle or module == "paxos_ray" or issubclass(kind, _NOT_OWNED))
