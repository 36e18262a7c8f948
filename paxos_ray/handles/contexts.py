"""The part of a durable actor's context that the handles of ordinary objects use.

The contexts lie in the package `durable`, above this one. They derive from the class below, so a
handle can recognise them with `isinstance`. `durable.calling.context_base` continues the interface
for the handles of actors and of runs.
"""

from __future__ import annotations

from paxos_ray.handles.acquisition import GrantingHandle
from paxos_ray.handles.sending import Message


class HandleContext:
    """The context of a durable actor's method, of a workflow or of a step, as any handle sees it.
    Users hold the same object, so the underscores only keep these members out of their sight."""

    __slots__ = ()

    def _add_message(self, message: Message) -> None:
        """Let a message leave together with the commit of the calling method. Raises `NoContext`,
        `TooManyMessages`, `InvalidArgument`, `TooLarge`."""
        raise NotImplementedError

    def _note_grant(self, handle: GrantingHandle, token: int) -> None:
        """Note that the caller has acquired a lock or permits, without a lease or a `with` block.
        If it then fails without releasing them, its host warns."""
        raise NotImplementedError
