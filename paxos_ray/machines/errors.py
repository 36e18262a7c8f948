"""Errors of the replicated objects: why a call, a body or a snapshot is refused.

Sessions store the errors of calls, and methods can catch them. So the texts with which `machines`
raises them while it applies an entry are replicated, and change only with a feature level.
"""

from __future__ import annotations

from typing import Any

from paxos_ray.core.errors import PaxosError
from paxos_ray.released_names import keep_names


class MachineError(PaxosError):
    """Base of the errors that a call on a replicated object raises. The call has changed
    nothing."""


class UnknownObject(MachineError, LookupError):
    """There is no object of this name yet."""


class UnknownMethod(MachineError, AttributeError):
    """The object has no such method."""


class InvalidArguments(MachineError, TypeError):
    """The arguments of the call have the wrong number, types or values."""


class Malformed(MachineError, ValueError):
    """A body of a log entry that is none of those that `operations` defines."""


class InvalidSnapshot(MachineError, ValueError):
    """A snapshot is malformed, or older than the state here."""


class OperationFailed(MachineError):
    """A call failed with an error that has no type here; the message begins with its name.

    If the class of a replicated method's exception has its own constructor, the exception is also
    an `OperationFailed`. A caller that cannot import that class gets a plain `OperationFailed`. If
    the message says that the call was applied, the caller could not unpickle the result."""


class WrongKind(MachineError, TypeError):
    """The object of this name is of another kind. With a counter's handle, you get `UnknownMethod`
    or `InvalidArguments` instead."""


class AlreadyDeployed(MachineError, ValueError):
    """Another class is deployed under this name."""


class ClassNeeded(MachineError, RuntimeError):
    """The object has its state, but its code was compiled by another Python. It waits until a
    program deploys its class again. The message names what is missing."""


class InvalidClass(MachineError, TypeError):
    """The class cannot be replicated; the message says why."""


class CannotSnapshot(MachineError, TypeError):
    """The call would have left a state that cannot be pickled, so it was undone."""


class QueryWrites(MachineError, RuntimeError):
    """A query changed the object, and the change was undone."""


class TooLarge(MachineError, ValueError):
    """The arguments of a call are larger than its class allows, a transaction has too many parts,
    or an answer is larger than `Limits.answer_bytes`. The message suggests a remedy."""


class NoContext(PaxosError, RuntimeError):
    """`context()`, or a part of it, was used where it is not available.

    Examples are a collection that is used outside a method, a query that sets a timer, and a thread
    that sends a message outside a turn."""


class RemoteTraceback(PaxosError):
    """The traceback of an object's method: the cause of the exception that its caller gets."""

    def __str__(self) -> str:
        return "\n" + str(self.args[0]) if self.args else ""


class NotHeld(MachineError):
    """The grant, lease, ticket or candidacy does not, or no longer, belong to the caller."""


class QueueFull(MachineError):
    """The queue holds as many items as its limit allows."""


class OutOfRange(MachineError, IndexError):
    """The list has no value at this index."""


class WrongValue(MachineError, TypeError):
    """The call cannot work with the type of the stored value."""


class ConfiguredOtherwise(MachineError, ValueError):
    """The object was configured before, with other values."""


class IdempotencyConflict(MachineError, ValueError):
    """The idempotency key was used before on this object, with another method or other
    arguments.

    Arguments are compared by type and content, so `1` differs from `1.0`. The order of a dict or a
    set does not matter. Nor does it matter whether an argument is passed by name, or whether a
    default that is a number, a string or None is written out. For a durable actor, a call and a
    message are different calls. Tensors of torch, and tables and columns of pyarrow, polars and
    pandas, are compared by their items."""


class TooManyKeys(MachineError):
    """An island without storage has no room for another idempotency key until some have expired.

    Each key counts 700 bytes, plus its own length, the object's name and the result. Each class of
    your own in the result counts 4 KiB."""


class ConstantChanged(MachineError, RuntimeError):
    """A method changed a class attribute or a global variable, and the change was undone, as these
    are not replicated. The message names the variable.

    In a table with more than about 2,000 keys or 20,000 list items, citizens notice only a change
    of size. `paxos_ray.testing.twice` finds every change."""


class NestedCall(MachineError, RuntimeError):
    """A method of a replicated object used a handle of an island or of an object. Nothing was sent:
    the island would wait for itself, and every citizen would make the call.

    That includes the handles of other islands. Only a query may call another island, and only while
    its object has no process of its own: see `replicated`."""


class TooManyMessages(MachineError):
    """The message was not sent, because its target has as many waiting as its limit allows."""


class MigrationFailed(MachineError):
    """A durable actor's state cannot be loaded by its present code. It is stored as it was."""


class MigrationChanged(MachineError, ValueError):
    """A migration of this name was deployed before, with other code. Nothing was deployed."""


class HostCrashed(MachineError):
    """The call was given up, because its host died each time while it ran. A harmless call fails in
    the same way if four hosts in a row die while it is pending."""


class TurnCancelled(MachineError):
    """The call of a durable actor has changed nothing: it was cancelled, has exceeded
    `turn_timeout_s`, or its actor was deleted by force."""


class DoNotRetry(MachineError):
    """A method of a durable actor raises this, or a subclass, if another attempt would fail, too.
    Its message is then dead at once."""


class HandleLost(MachineError):
    """A durable actor has used a stored handle of a Ray actor that this cluster does not know.

    The actor's other methods and its migrations still run. Get the handle in a transient
    attribute."""


class CircularCall(MachineError):
    """The call was not run, because durable actors wait for each other. The message names them."""


class IslandHeld(MachineError, RuntimeError):
    """The island was restored with `hold=True`, so durable actors cannot be called, deployed or
    scaled until `Island.release`."""


class IslandFull(MachineError):
    """The island's state has reached its quota, so the call, which could add to it, was refused.
    Reads and deletions go on. See `Island.set_quota`. When there is room again, the island usually
    notices that within a second.

    In a step of a workflow, calls and `emit` wait for room instead, in their order. Only a
    `timeout_s` or a cancellation ends that wait. A call still raises this error if a later one to
    the same object or actor was under way when the island became full, and was accepted.

    An actor's method is refused only after it has run. So the method of a call that waits runs
    again, as after the death of its host, and the host warns of its calls without an idempotency
    key. A message that waits for room is tried again at least once a minute.

    The island cannot tell in advance what a method of a replicated class will do, so mark those
    that add no data with `shrinks`. An upgrade can add such a method, even on a full island."""


class UnknownActor(MachineError, LookupError):
    """A query with `options(create=False)` has found no actor with its key."""


class ActorErased(MachineError):
    """The call, message, start or signal repeats one from before `Actors.erase`, by its idempotency
    key or its run's id. It has had no effect, and the first one's result is gone.

    A step that is still running when its actor is erased also gets this error when it writes."""


class UnknownRun(MachineError, LookupError):
    """The actor has no run with this id: it was not started yet, was deleted, or has expired."""


class WrongRunState(MachineError):
    """The run's state does not allow this, as with a signal to one that has ended."""


class RunCancelled(MachineError):
    """The run was cancelled, and so has no result. Its actor's attributes are unchanged."""


_ERRORS_BY_NAME = {error.__name__: error for error in MachineError.__subclasses__()}


def unknown_object(name: str) -> UnknownObject:
    """The error for a call of an object that does not exist."""
    return UnknownObject(f"there is no object named {name!r} yet")


def island_held() -> IslandHeld:
    """The error for a call that needs a host while the island is held."""
    return IslandHeld(
        "the island is held since its restore, so durable actors have no hosts. Read their states "
        "with `inspect`, or start the hosts, timers and messages with island.release() or "
        "`paxos-ray release`"
    )


def actor_erased() -> ActorErased:
    """The error for the repetition of a call whose actor has been erased since."""
    return ActorErased(
        "the call was not applied: its idempotency key or its run's id was used before its actor "
        "was erased. New work needs another key or id"
    )


def step_erased(writer: str = "step") -> ActorErased:
    """The error for a write by a step or method whose actor was erased."""
    return ActorErased(
        f"the call was not applied: this {writer}'s actor was erased, so the {writer} can store no "
        "more data. Release what it holds and return"
    )


def island_full(advice: str = "") -> IslandFull:
    """The error for a call that could add to the state of a full island. It ends with `advice`."""
    return IslandFull(
        "the call has changed nothing: the island's state has reached its quota. Delete data "
        "(`paxos-ray status` shows the largest objects), or raise the quota with "
        f"island.set_quota() or `paxos-ray quota`. Then call again{advice and '. '}{advice}"
    )


def format_error(error: BaseException) -> str:
    """The error's type and text. It does not raise if the error's `__str__` does."""
    try:
        return f"{type(error).__name__}: {error}"
    except BaseException:  # noqa: BLE001 - a user's class may raise anything
        return f"{type(error).__name__} (its text cannot be made)"


def describe(error: Exception) -> tuple[str, str]:
    """The value of an error reply: the error's name and message."""
    return type(error).__name__, str(error)


def from_reply(value: Any) -> MachineError:
    """The exception for the value of an error reply (see `describe`)."""
    name, message = value
    error_class = _ERRORS_BY_NAME.get(name)
    return OperationFailed(f"{name}: {message}") if error_class is None else error_class(message)


keep_names(__name__)
