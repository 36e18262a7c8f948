"""Errors that explain why a call, log entry body or snapshot was rejected.

Sessions store call errors, and methods can catch them. Any message that `machines` raises while
applying an entry is therefore replicated, and can change only with a feature level.
"""

from typing import Any

from paxos_ray.core.errors import PaxosError
from paxos_ray.released_names import keep_names


class MachineError(PaxosError):
    """Base class for errors from calls to replicated objects. The call had no effect."""


class UnknownObject(MachineError, LookupError):
    """No object with this name exists yet."""


class UnknownMethod(MachineError, AttributeError):
    """The object has no such method."""


class InvalidArguments(MachineError, TypeError):
    """The call has the wrong number of arguments, or they have invalid types or values."""


class Malformed(MachineError, ValueError):
    """A log entry's body does not match any format that `operations` defines."""


class InvalidSnapshot(MachineError, ValueError):
    """A snapshot is malformed or older than the local state."""


class OperationFailed(MachineError):
    """A call failed with an error whose type is not available in this process.

    The message starts with the original error's name.

    If a replicated method raises an exception whose class defines its own constructor, the
    exception is also an `OperationFailed`. A caller that cannot import that class gets a plain
    `OperationFailed`. If the message says that the call succeeded, the caller could not unpickle
    the result.
    """


class WrongKind(MachineError, TypeError):
    """The name belongs to a different kind of object.

    A counter handle raises `UnknownMethod` or `InvalidArguments` instead.
    """


class AlreadyDeployed(MachineError, ValueError):
    """A different class is already deployed under this name."""


class ClassNeeded(MachineError, RuntimeError):
    """The object's code was compiled by a different Python version.

    The object keeps its state and waits for a program to redeploy its class. The message says what
    is missing.
    """


class InvalidClass(MachineError, TypeError):
    """The class cannot be replicated. The message explains why."""


class CannotSnapshot(MachineError, TypeError):
    """The call was rolled back because the resulting state could not be pickled."""


class QueryWrites(MachineError, RuntimeError):
    """A query modified the object, and the change was rolled back."""


class TooLarge(MachineError, ValueError):
    """A call or its result exceeds a size limit.

    A name, key or value is too large, the arguments are larger than the class allows, a transaction
    has too many parts, or the result exceeds `Limits.answer_bytes`. The message suggests a fix.
    """


class NoContext(PaxosError, RuntimeError):
    """`context()` or one of its features was used where it is not available.

    Examples include using a collection outside a method, setting a timer in a query, and sending a
    message from a thread outside a turn.
    """


class RemoteTraceback(PaxosError):
    """A remote method's traceback, attached as the cause of the caller's exception."""

    def __str__(self) -> str:
        return "\n" + str(self.args[0]) if self.args else ""


class NotHeld(MachineError):
    """The caller does not hold, or no longer holds, the grant, lease, ticket or candidacy."""


class QueueFull(MachineError):
    """The queue has reached its item limit."""


class OutOfRange(MachineError, IndexError):
    """The list has no value at this index."""


class WrongValue(MachineError, TypeError):
    """The stored value has the wrong type for this call."""


class ConfiguredOtherwise(MachineError, ValueError):
    """The object was already configured with different values."""


class IdempotencyConflict(MachineError, ValueError):
    """The idempotency key was already used on this object for a different call.

    Calls differ if their methods or arguments do. Arguments are compared by type and content, so
    `1` differs from `1.0`. PyTorch tensors and pyarrow, polars and pandas tables and columns are
    compared by their elements. For a durable actor, a call and a message always count as different.

    The following do not matter: the order of a dict or set, whether an argument is passed by
    keyword, and whether a default that is a number, a string or None is passed explicitly.
    """


class TooManyKeys(MachineError):
    """An island without storage cannot accept more idempotency keys until some expire.

    Each key counts as 700 bytes plus the size of the key, the object's name and the result. Each
    user-defined class in the result counts as 4 KiB.
    """


class ConstantChanged(MachineError, RuntimeError):
    """A method modified a class attribute or a global variable.

    These values are not replicated, so the change was rolled back. The message names the variable.

    In a table with more than about 2,000 keys or 20,000 list items, citizens detect only changes in
    size. `paxos_ray.testing.twice` detects every change.
    """


class NestedCall(MachineError, RuntimeError):
    """A method of a replicated object used an island handle or an object handle.

    Nothing was sent, because the island would deadlock waiting for itself and every citizen would
    make the call.

    The restriction also applies to handles for other islands. Only a query may call another island,
    and only while its object is not running in its own process (see `replicated`).
    """


class TooManyMessages(MachineError):
    """The message was not sent because its target has reached its pending-message limit."""


class MigrationFailed(MachineError):
    """A durable actor's current code cannot load its state. The stored state is unchanged."""


class MigrationChanged(MachineError, ValueError):
    """A migration with this name was already deployed with different code.

    Nothing was deployed.
    """


class HostCrashed(MachineError):
    """The call was abandoned because its host died every time it ran.

    A harmless call also fails this way if four hosts in a row die while it is pending.
    """


class TurnCancelled(MachineError):
    """A call to a durable actor was stopped and had no effect.

    The call was cancelled, it exceeded `turn_timeout_s`, or its actor was forcibly deleted.
    """


class DoNotRetry(MachineError):
    """Raise this, or a subclass, in a durable actor method when a retry would also fail.

    The message being handled immediately becomes a dead letter.
    """


class HandleLost(MachineError):
    """A durable actor used a stored Ray actor handle that this cluster does not recognize.

    The durable actor's other methods and its migrations still run. Obtain the handle in a transient
    attribute instead.
    """


class CircularCall(MachineError):
    """The call did not run because durable actors are deadlocked waiting for each other.

    The message names the actors.
    """


class IslandHeld(MachineError, RuntimeError):
    """The island was restored with `hold=True` and has not been released.

    Durable actors cannot be called, deployed or scaled until you call `Island.release`.
    """


class IslandFull(MachineError):
    """The island has reached its quota and rejected a call that could add data.

    Reads and deletions still work. See `Island.set_quota`. Once space is available, the island
    usually notices within a second.

    #### Workflow steps

    In a step, calls and `emit` wait for space instead, in order. Only a `timeout_s` or a
    cancellation interrupts the wait. A call still raises this error if a later call to the same
    object or actor was in flight when the island filled up, and that later call was accepted.

    #### Durable actors

    A call to an actor is rejected only after its method has run. If the call waits, the method
    therefore runs again, as it would after a host crash, and the host warns about calls that the
    method makes without an idempotency key. A message that is waiting for space is retried at least
    once a minute.

    #### Replicated classes

    The island cannot predict what a method of a replicated class will do, so use `shrinks` to mark
    the methods that add no data. An upgrade can add such a method even when the island is full.
    """


class UnknownActor(MachineError, LookupError):
    """No actor has the given key, and the call could not create one.

    Either the group has `auto_create=False`, or the call is a query with `options(create=False)`.
    """


class ActorExists(MachineError, ValueError):
    """`Actors.create` found an actor with the given key, and left it unchanged."""


class ActorErased(MachineError):
    """A call, message, start or signal duplicates one made before `Actors.erase`.

    Duplicates are recognized by idempotency key or run ID. The duplicate had no effect, and the
    original result is gone.

    A step that is still running when its actor is erased also gets this error when it writes.
    """


class UnknownRun(MachineError, LookupError):
    """The actor has no run with this ID. It has not started, was deleted or has expired."""


class WrongRunState(MachineError):
    """The run's state does not allow the operation, such as signaling a finished run."""


class RunCancelled(MachineError):
    """The run was cancelled, so it has no result. Its actor's attributes are unchanged."""


_ERRORS_BY_NAME = {error.__name__: error for error in MachineError.__subclasses__()}


def unknown_object(name: str) -> UnknownObject:
    """Build the error for a call to an object that does not exist."""
    return UnknownObject(f"there is no object named {name!r} yet")


def island_held() -> IslandHeld:
    """Build the error for a call that needs a host while the island is held."""
    return IslandHeld(
        "the island is held since its restore, so durable actors have no hosts. Read their states "
        "with `inspect`, or start the hosts, timers and messages with island.release() or "
        "`paxos-ray release`"
    )


def actor_erased() -> ActorErased:
    """Build the error for a repeated call whose actor has since been erased."""
    return ActorErased(
        "the call was not applied: its idempotency key or its run's id was used before its actor "
        "was erased. New work needs another key or id"
    )


def step_erased(writer: str = "step") -> ActorErased:
    """Build the error for a write by a step or method whose actor was erased."""
    return ActorErased(
        f"the call was not applied: this {writer}'s actor was erased, so the {writer} can store no "
        "more data. Release what it holds and return"
    )


def island_full(advice: str = "") -> IslandFull:
    """Build the error for a call that could grow a full island, appending `advice`."""
    return IslandFull(
        "the call has changed nothing: the island's state has reached its quota. Delete data "
        "(`paxos-ray status` shows the largest objects), or raise the quota with "
        f"island.set_quota() or `paxos-ray quota`. Then call again{advice and '. '}{advice}"
    )


def format_error(error: BaseException) -> str:
    """Format an error's type and message, even if its `__str__` raises."""
    try:
        return f"{type(error).__name__}: {error}"
    except BaseException:  # noqa: BLE001 - a user's class may raise anything
        return f"{type(error).__name__} (its text cannot be made)"


def describe(error: Exception) -> tuple[str, str]:
    """Return an error's name and message, for use as the value of an error reply."""
    return type(error).__name__, str(error)


def from_reply(value: Any) -> MachineError:
    """Build the exception for the value of an error reply (see `describe`)."""
    name, message = value
    error_class = _ERRORS_BY_NAME.get(name)
    return OperationFailed(f"{name}: {message}") if error_class is None else error_class(message)


keep_names(__name__)
