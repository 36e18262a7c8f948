"""Lets a handle that a method or a step obtained act for it in other threads.

A thread does not inherit context variables, so its calls would get no idempotency keys. The handles
from `context().island` therefore have their own reference to the client, by which they find the
variables of the code that obtained them, as long as that code is running.
"""

from contextvars import Context, copy_context
from typing import Any

from paxos_ray.machines.context import current_context

lenders: dict[int, Context] = {}
"""The variables of running methods and steps, by the `id` of their reference to the client."""


def lend[C](client: C) -> C:
    """Return a reference to a client that remembers the current context variables.

    Keep the reference until you have passed it to `take_back`.
    """
    reference = object.__new__(type(client))
    reference.__dict__ = client.__dict__  # a distinct object that shares all state
    lenders[id(reference)] = copy_context()
    return reference


def take_back(reference: Any) -> None:
    """Make a reference from `lend` an ordinary client."""
    lenders.pop(id(reference), None)


def lent_variables(client: Any) -> Context | None:
    """Return the variables to make a call in, or None to use the current ones."""
    variables = lenders.get(id(client)) if current_context.get() is None else None
    return None if variables is None else variables.copy()
