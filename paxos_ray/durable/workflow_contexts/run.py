"""The context for a workflow method.

The method runs again on every replay and must take the same path, so nothing here reads a clock or
uses real randomness. The time comes from journal entries, and random numbers and UUIDs come from
the seed in the first entry. Messages and output go to the run's `Execution`, which forwards them
only if they are not already in the journal.
"""

import asyncio
from collections.abc import Iterator
from concurrent.futures import Executor
from contextlib import contextmanager
from datetime import datetime
from functools import partial
from hashlib import blake2b
from random import Random
from typing import Any, NoReturn
from uuid import UUID

from paxos_ray.client.home import IslandId
from paxos_ray.core.errors import InvalidArgument
from paxos_ray.durable.calling.context_base import id_of_call, with_run_id
from paxos_ray.durable.calling.large_values import check_size
from paxos_ray.durable.context import ActorGroup
from paxos_ray.durable.data.effects import Outgoing
from paxos_ray.durable.data.invocation import DetachedInvocation
from paxos_ray.durable.data.protocol import ActorName
from paxos_ray.durable.data.values import pack_arguments
from paxos_ray.durable.inspection import time_of
from paxos_ray.durable.workflow_contexts.base import ContextOfRun
from paxos_ray.durable.workflow_contexts.request import RunRequest
from paxos_ray.durable.workflows.activation.reaction import Replacement
from paxos_ray.durable.workflows.execution import ContinueAsNew, Execution
from paxos_ray.durable.workflows.journal import (
    EMITTED,
    Version,
)
from paxos_ray.durable.workflows.loop import InlineExecutor
from paxos_ray.durable.workflows.replay.step_identity import Seen, digest_of
from paxos_ray.durable.workflows.run import pickled_ids
from paxos_ray.durable.workflows.steps import Step
from paxos_ray.handles.sending import Call, Message
from paxos_ray.machines.actors.calls import recipient_of
from paxos_ray.machines.errors import (
    InvalidArguments,
    NoContext,
)
from paxos_ray.machines.user_code.annotations import signature_of
from paxos_ray.machines.values.checks import text
from paxos_ray.machines.values.limits import within_name_limit
from paxos_ray.released_names import keep_names


class Draft:
    """The retractable output of the steps in a `RunContext.draft` block.

    A step may stream output, such as a model's response, that the method later rejects. Followers
    have read it by then, so it cannot be deleted. Instead, a `Replacement` tells them to discard a
    step's output and gives them other values in its place.
    """

    def __init__(self, group: ActorGroup, execution: Execution, steps: list[Step]) -> None:
        self._group = group
        self._execution = execution
        self._steps = steps
        self._number = execution.drafts.opened  # identifies a draft that has no steps
        self._has_replaced = False

    @property
    def has_output(self) -> bool:
        """Whether followers have output from the draft's steps that has not been replaced."""
        return not self._has_replaced and any(
            map(self._execution.drafts.has_own_output, self._steps)
        )

    def replace(self, *values: Any) -> None:
        """Reset the output of the draft's steps and emit new values in its place.

        Args:
            *values: The values to emit.

        Raises:
            InvalidArgument: One of the steps is detached or has not finished.
            InvalidArguments: A value cannot be pickled.
            TooLarge: The values are too large.
        """
        execution = self._execution
        execution.check_loop()
        for step in self._steps:
            if step.options.detached or not step.future.done():
                why = "is detached" if step.options.detached else "has not ended"
                raise InvalidArgument(
                    f"cannot replace the output of the step {step.target.name}, which {why}"
                )
        payloads = tuple(self._group.pack_arguments("emit", (value,)) for value in values)
        for replacement in self._replacements(payloads):
            # What followers have seen is known only as of the last commit. Once this draft has sent
            # one replacement, it therefore sends all later ones, and the commit drops any that are
            # redundant.
            if self._has_replaced or execution.drafts.is_needed(replacement):
                execution.replace_output(replacement)
                self._has_replaced = True

    def _replacements(self, payloads: tuple[bytes, ...]) -> list[Replacement]:
        """Return one replacement per step, with the new values in the last one.

        If the draft has no steps, the values become the method's own output.
        """
        if not self._steps:
            return [Replacement(str(self._number), 0, payloads, is_for_method=True)]
        last = self._steps[-1]
        return [
            Replacement(step.key, step.begun, payloads if step is last else ())
            for step in self._steps
        ]


class RunContext(ContextOfRun):
    """The context that `paxos_ray.context()` returns inside a workflow method.

    The values that it provides are the same on every replay.

    Messages are sent when the method next waits. Timers and `delete` take effect together with the
    new state, and only if the method returns.

    Example:
        ```python
        class Order:
            @paxos_ray.workflow
            async def review(self):
                reviewer = await paxos_ray.context().receive("approval")
                return f"approved by {reviewer}"

        orders = island.actors("orders", Order)
        run = orders["order 17"].review.start()
        run.signal("approval", "Ada")
        print(run.result())  # approved by Ada
        ```
    """

    __slots__ = ("_execution", "_random", "_uuids")

    def __init__(
        self, group: ActorGroup, invocation: DetachedInvocation, run_id: str, execution: Execution
    ) -> None:
        super().__init__(group, invocation)
        self._execution = execution
        self._is_holder = execution.version >= Version.HOLDERS
        self._uuids = 0
        self._random: Random | None = None
        self.run_id = run_id
        """The ID of this run."""

    @property
    def _version(self) -> int:
        return self._execution.version

    @property
    def now(self) -> datetime:
        """The UTC time at which the method last received a step outcome, timer or signal."""
        return time_of(self._execution.loop.now_ms)

    @property
    def random(self) -> Random:
        """This run's random number generator, which repeats its sequence on replay."""
        self._execution.check_loop()
        if self._random is None:
            self._random = Random(self._execution.seed)
        return self._random

    @property
    def executor(self) -> Executor:
        """An executor that calls each function immediately, without a thread.

        This is the only executor that `run_in_executor` accepts in a workflow method. Pass it to
        libraries that would otherwise run your callbacks in threads. The callbacks then become part
        of the method and must be deterministic.
        """
        return InlineExecutor()

    @property
    def is_replaying(self) -> bool:
        """Whether this line has run before, or the run is being evicted from memory.

        Use it only to suppress logging.
        """
        return self._execution.is_replaying

    @property
    def _is_cleanup(self) -> bool:
        return self._execution.is_cancelled

    def uuid(self) -> UUID:
        """Return a new UUID that is the same on every replay."""
        self._execution.check_loop()
        self._uuids += 1
        name = f"{self._execution.seed} {self._uuids}".encode()
        return UUID(bytes=blake2b(name, digest_size=16).digest(), version=4)

    async def receive(self, name: str) -> Any:
        """Wait for the next signal with the given name.

        A signal that has already arrived is returned immediately. Use `asyncio.timeout` to limit
        the wait.

        Args:
            name: The name that the sender passes to `Run.signal`.

        Returns:
            The signal's value.
        """
        self._execution.check_loop()
        task: Any = asyncio.current_task()
        # Whether the call has a task of its own, as in `asyncio.create_task(context().receive(…))`.
        is_whole_task = getattr(task.get_coro(), "cr_code", None) is RunContext.receive.__code__
        return await self._execution.receive(text("a signal's name", name), is_whole_task)

    def receive_all(self, name: str) -> list[Any]:
        """Consume all signals with the given name that have arrived, without waiting.

        More signals may be in flight. `continue_as_new` carries those over.

        Args:
            name: The name that the sender passes to `Run.signal`.

        Returns:
            The signals' values, or an empty list if none have arrived.
        """
        return self._execution.receive_all(text("a signal's name", name))

    async def request(self, name: str) -> RunRequest:
        """Wait for the next request that `Run.ask` sends with this name.

        A request that arrived earlier is returned immediately. Limit the wait with
        `asyncio.timeout`. Requests never reach `receive`, and signals never reach this method.

        Unread requests carry over `continue_as_new`. If a request was read but is not answered by
        then, or by the end of the run, its caller gets `WrongRunState`.

        Args:
            name: The name that the caller passes to `Run.ask`.

        Returns:
            The request. Read its `value`, and answer it with `reply` or `fail`.
        """
        self._execution.check_loop()
        name = text("a request's name", name)
        task: Any = asyncio.current_task()
        is_whole_task = getattr(task.get_coro(), "cr_code", None) is RunContext.request.__code__
        request_id, value = await self._execution.request(name, is_whole_task)
        return RunRequest(name, value, request_id)

    def continue_as_new(self, /, *args: Any, **kwargs: Any) -> NoReturn:
        """Restart the workflow method with new arguments and an empty journal.

        The current call ends as if it had returned, and its unfinished steps are cancelled. The run
        keeps its ID, its output and its unread signals, and occupies its actor throughout.

        This works by raising an exception that `except Exception` does not catch, so `finally`
        blocks run.

        Args:
            *args: Positional arguments for the next call of the method.
            **kwargs: Keyword arguments for the next call of the method.

        Raises:
            InvalidArguments: The arguments do not match the method's signature or cannot be
                pickled.
            TooLarge: The arguments are too large.
            NoContext: The method has already called `delete`.

        #### Child runs

        The run continues to keep a child from expiring if the child's handle is in the new
        arguments, or in the actor's attributes outside its collections.

        #### Output

        Earlier output no longer counts toward the run's 256 MiB limit. It is kept for as long as it
        fits, after which the oldest part is dropped.

        #### Signals

        If more than 8 MiB of signals are unread when the method ends, the run fails with
        `TooLarge`.

        A signal that the method has already received does not carry over. If a background task
        moves signals into a queue, pass the queue's remaining items as an argument. The host warns
        if `asyncio.wait` returned a signal along with other tasks and the method overlooked it.

        #### Cancellation

        A cancellation is raised where the method next waits. If the method instead continues as new
        100 times without waiting, the run ends as cancelled.
        """
        self._execution.check_loop()
        self._execution.check_cancellation()
        if self._deletes_actor:
            raise NoContext("a run that deletes its actor cannot continue as new")
        method = self._invocation.method
        try:
            signature_of(self._group.functions[method]).bind(None, *args, **kwargs)
        except TypeError as error:
            raise InvalidArguments(f"continue_as_new for {method}: {error}") from None
        client = self._group.island._client  # noqa: SLF001 - same package
        children: set[str] = set()
        with pickled_ids.set(children):
            arguments = pack_arguments(client, method, args, kwargs, may_be_large=True)
        check_size(f"the arguments of {method}", len(arguments))
        raise ContinueAsNew(arguments, children)

    def emit(self, value: Any) -> None:
        """Append a value to the run's output, which `Run.follow` reads.

        Args:
            value: The value to emit. The output stores a copy.

        Raises:
            InvalidArguments: The value cannot be pickled.
            TooLarge: The value, or the total sent since the method last waited, is too large.
        """
        self._execution.send(EMITTED, self._group.pack_arguments("emit", (value,)))

    @contextmanager
    def draft(self) -> Iterator[Draft]:
        """Open a `with` block whose steps' output can be retracted.

        Once the steps have finished, `draft.replace(*values)` resets their output and emits the
        values as the last step's output. If the block has no steps, the values become the method's
        own output, which is never reset. `replace` raises `InvalidArgument` if one of the steps is
        detached or has not finished. Like `emit`, it can also raise `InvalidArguments` or
        `TooLarge`.

        `draft.has_output` tells you whether followers have output from these steps that has not
        been replaced. A replay may see a more recent value, so use it only to decide whether to
        call `replace`.

        Yields:
            The draft.
        """
        self._execution.check_loop()
        with self._execution.drafts.collecting() as steps:
            yield Draft(self._group, self._execution, steps)

    def patched(self, name: str) -> bool:
        """Return whether this run should take the new code path of a patch.

        The result for a given name never changes within a run.

        Args:
            name: A name that identifies the code change.

        Returns:
            False if the run had already passed this point before the call was added to the code,
            and True otherwise.

        #### Adding a patch late

        If you deploy this call later than the change itself, it also returns False in runs that
        took the new path in the meantime. Those runs pause with an error that names the patch. They
        lose nothing, and resume once you send them down the new path explicitly, as in
        `if context().patched("check first") or context().key in {"order 17", "order 18"}`.
        """
        name = within_name_limit("a patch's name", text("a patch's name", name))
        return self._execution.patched(name)

    # -- for handles ----------------------------------------------------------------------------

    def _check_open(self) -> None:
        # A generator that the method left open is closed after the run ends. If its `finally` block
        # sends a message, nobody would see the error, so log a warning as well.
        self._execution.warn_in_open_generator()
        super()._check_open()

    def _add_message(self, message: Message) -> None:
        """Add a message that a handle sends.

        A full store does not reject it, because a replay could not reproduce the rejection.
        """
        self._check_message(message)
        target, method = recipient_of(message.operation)
        outgoing = Outgoing(message.operation, message.delay_ms, message.size)
        execution = self._execution
        # The journal records the recipient and a digest of the call, so that a replay recognizes
        # the message and does not send it again.
        seen = Seen()
        digest = digest_of(message.call, execution.version, seen)
        if seen.varies and (recorded := execution.recorded_digests):
            digest = recorded.choose(partial(digest_of, message.call, execution.version))
        recipient = f"{target}.{method}:{digest}"
        execution.send(recipient, outgoing)
        # The digest covers only the type of some arguments. Their contents are checked separately.
        if seen.by_type and message.call and execution.reads_contents:
            execution.arguments.add_message(recipient, message.call)

    def _may_send_to(self, island: IslandId) -> bool:
        own = self._group.island_id
        if island == own or island.name != own.name:
            return island == own
        # 0.16 compared only the names. Recording each rejection lets its runs replay such messages.
        # A replay therefore also needs no gateway.
        rejection = self._new_id("another island with this name")
        return not self._execution.rejects(rejection, partial(super()._may_send_to, island))

    def _warn_of_own_start(self, island: IslandId, actor: ActorName, id: str, text: str) -> None:
        if not self._execution.is_replaying:
            super()._warn_of_own_start(island, actor, id, text)

    def _id_for(self, call: Call) -> str:
        # A run keeps the digest format that its journal started with.
        version, seen = self._execution.version, Seen()
        digest = digest_of(call, version, seen)
        if seen.varies and (recorded := self._execution.recorded_digests):

            def first_start(digest: str) -> str:
                return digest_of(with_run_id(call, id_of_call(self.call_id, digest, 1)), version)

            digest = recorded.choose(partial(digest_of, call, version), first_start)
        return self._new_id(digest)

    def _id_for_run(self, call: Call, group: str) -> str:
        """Return the ID for a child run, skipping the IDs of undone starts.

        A retry from an earlier step may have undone a start. When the method reaches it again, it
        must start a new run instead of finding the old one.
        """
        id = self._id_for(call)
        execution = self._execution
        while execution.undone_starts:
            digest = digest_of(with_run_id(call, id), execution.version)
            if f"{group}.start_run:{digest}" not in execution.undone_starts:
                break
            id = blake2b(id.encode(), digest_size=16).hexdigest()
        execution.note_start(id)
        return id


keep_names(__name__)
