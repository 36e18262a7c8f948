"""Converts clients' bank calls to log operations and back.

These calls are pickled, like all calls on user-defined classes. The bank's code is pickled by name,
as if it were installed, so that the sizes of log entries do not depend on its bytecode or its path.
"""

import pickle
from functools import cache
from typing import Any

from paxos_ray.client.response import Response
from paxos_ray.machines.classes.deployed_class import pack_for_deployment
from paxos_ray.machines.operations import REGISTRY, Operation
from paxos_ray.machines.user_code.by_value import pack, unpack
from tests.simulator.workloads.bank import CLASSES, MIGRATIONS
from tests.simulator.workloads.models import BANK, Refusal
from tests.simulator.workloads.models.bank import hashable

Call = Operation
"""A call as clients and models see it.

Arguments are plain values, and "deploy", "upgrade" and "retire" are bank methods.
"""


def to_operation(call: Call) -> Operation:
    """Convert a call to a log operation."""
    name, method, arguments = call
    if name != BANK:
        return call
    if method == "deploy":
        cls, accounts, each = arguments
        return REGISTRY, "deploy", (BANK, *_deployment(cls), pack((accounts, {"each": each})))
    if method == "upgrade":
        present, cls, migration = arguments
        successor = (*_deployment(cls), _migration(migration), ())
        return REGISTRY, "upgrade", (BANK, _deployment(present)[0], *successor)
    if method == "retire":
        return REGISTRY, "retire", (BANK,)
    return BANK, method, (pack((arguments, {})),)


def from_operation(operation: Operation) -> Call:
    """Convert a log operation to a call."""
    name, method, arguments = operation
    if name == BANK:
        positional, _ = unpack(arguments[0])
        return BANK, method, positional
    if (name, method) == (REGISTRY, "deploy"):
        _, fingerprint, _, payload = arguments
        accounts, named = unpack(payload)
        return BANK, "deploy", (_class(fingerprint), accounts, named["each"])
    if (name, method) == (REGISTRY, "upgrade"):
        _, present, fingerprint, _, migrate, _ = arguments
        (migration,) = (name for name in MIGRATIONS if _migration(name) == migrate)
        return BANK, "upgrade", (_class(present), _class(fingerprint), migration)
    if (name, method) == (REGISTRY, "retire"):
        return BANK, "retire", ()
    return operation


def result_of(response: Response[Any]) -> Any:
    """Return a completed call's result as a hashable value, or a `Refusal` if it raised."""
    error = response.error
    return hashable(response.result()) if error is None else Refusal(type(error).__name__)


def _class(fingerprint: str) -> str:
    (cls,) = (name for name in CLASSES if _deployment(name)[0] == fingerprint)
    return cls


@cache
def _migration(name: str) -> bytes:
    migrate = MIGRATIONS[name]
    return b"" if migrate is None else pickle.dumps(migrate, 5)


@cache
def _deployment(cls: str) -> tuple[str, bytes]:
    fingerprint, _ = pack_for_deployment(CLASSES[cls])
    return fingerprint, pickle.dumps(CLASSES[cls], 5)
