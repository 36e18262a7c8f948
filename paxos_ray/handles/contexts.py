"""The part of a durable actor's context that ordinary object handles use.

The contexts are defined in the `durable` package, a higher layer. They derive from the class below
so that a handle can recognize them with `isinstance`. `durable.calling.context_base` extends the
interface for actor and run handles.
"""

from typing import TYPE_CHECKING

from paxos_ray.handles.sending import Message

if TYPE_CHECKING:
    from paxos_ray.handles.grants import Grant


class HandleContext:
    """A handle's view of the context of a durable actor method, workflow or step.

    Users hold the same object. The leading underscores only hide these members from them.
    """

    __slots__ = ()

    def _add_message(self, message: Message) -> None:
        """Queue a message to be sent with the calling method's commit.

        Raises `NoContext`, `TooManyMessages`, `InvalidArgument` or `TooLarge`.
        """
        raise NotImplementedError

    def _note_grant(self, grant: Grant) -> None:
        """Record that the caller acquired a grant without a `with` block.

        If the caller then fails without releasing it, its host lets the grant expire.
        """
        raise NotImplementedError
