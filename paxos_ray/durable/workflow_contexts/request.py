"""`RunRequest`, which a workflow uses to reply to `Run.ask`.

A request holds only data and finds its run through the calling context. A workflow can therefore
keep one in an attribute, which live queries copy by pickling.
"""

from dataclasses import dataclass, field
from typing import Any, Final

from paxos_ray.client.home import home
from paxos_ray.durable.data.protocol import encode_failure
from paxos_ray.durable.data.values import too_large
from paxos_ray.durable.workflows.activation.reaction import Answer
from paxos_ray.durable.workflows.execution import Execution, current_execution
from paxos_ray.machines.classes.results import raised
from paxos_ray.machines.context import current_context
from paxos_ray.machines.errors import (
    InvalidArguments,
    NoContext,
    OperationFailed,
    TooLarge,
    WrongRunState,
    format_error,
)
from paxos_ray.wire.errors import InvalidArgument

MAX_REPLY_BYTES: Final = 1 << 20
_MAX_ERROR_LENGTH: Final = 1_000  # in the journal


@dataclass(frozen=True, slots=True)
class RunRequest:
    """A request that a workflow received from `context().request(name)`.

    Answer it once, with `reply` or `fail`. The workflow may take steps and receive other requests
    first. The answer is committed when the method next waits or ends, and only then reaches the
    caller of `Run.ask`. It stands even if the run later fails or is retried from an earlier step.

    Attributes:
        name: The name that the caller passed to `Run.ask`.
        value: The value that the caller passed to `Run.ask`.
    """

    name: str
    value: Any = field(hash=False)
    _id: str = field(repr=False)

    def reply(self, value: Any = None) -> None:
        """Answer the request, so that `Run.ask` returns a copy of `value`.

        Args:
            value: Any value that can be pickled in at most 1 MiB. Defaults to None. For more data,
                pass a `Stored`: `continue_as_new` keeps its value until the reply expires.

        Raises:
            InvalidArguments: The value cannot be pickled. The request stays open.
            TooLarge: The value is too large, or the method's replies, messages and output since
                it last waited exceed 8 MiB. The request stays open.
            WrongRunState: The request was already answered, or was received by another run or
                before `continue_as_new`.
            NoContext: The caller is not the workflow's method. A step cannot reply.
        """
        execution = self._execution()
        runner = current_context.get()._group  # noqa: SLF001 - same package
        subject = f"the reply to {self.name!r}"
        try:
            packed = runner.pack_result(value, MAX_REPLY_BYTES)
        except TooLarge:
            raise too_large(f"{subject} has over", MAX_REPLY_BYTES, MAX_REPLY_BYTES) from None
        except OperationFailed as error:
            why = format_error(error.__context__ or error)
            raise InvalidArguments(f"{subject} cannot be pickled: {why}") from None
        execution.answer(Answer(self._id, packed))

    def fail(self, error: Exception) -> None:
        """Answer the request, so that `Run.ask` raises a copy of `error`. The run continues.

        Args:
            error: The exception for the caller. One that cannot be pickled in 1 MiB arrives as
                `OperationFailed`, with its type and message.

        Raises:
            InvalidArgument: `error` is not an exception instance.
            WrongRunState: The request was already answered, or was received by another run or
                before `continue_as_new`.
            NoContext: The caller is not the workflow's method.
        """
        if not isinstance(error, Exception):
            raise InvalidArgument(f"fail takes an exception, such as ValueError(…), not {error!r}")
        execution = self._execution()
        with home.set(current_context.get().island._client):  # noqa: SLF001 - same package
            failure = raised(error)
        digest, type_name, message, trace, packed = failure.value
        if len(packed) > MAX_REPLY_BYTES:
            failure = failure._replace(value=(digest, type_name, message, trace, b""))
        summary = f"{type_name}: {message}"[:_MAX_ERROR_LENGTH]
        execution.answer(Answer(self._id, encode_failure(failure), summary))

    def _execution(self) -> Execution:
        """Return the calling run's execution, checking that this request is still open there."""
        execution = current_execution.get()
        if execution is None:
            raise NoContext(
                "only a workflow's own method can answer a request. Return the value from the "
                "step, and reply in the method"
            )
        if self._id not in execution.inbox.unanswered:
            raise WrongRunState(
                f"the request {self.name!r} was already answered, or was received by another run "
                "or before continue_as_new. Answer each request once, in the method that read it"
            )
        return execution
