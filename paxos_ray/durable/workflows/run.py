"""`Run`, the handle for a workflow run, and `RunFollower`, which reads a run's output.

A handle only names a run, and most of this file is reference documentation. The work happens
elsewhere: `run_waits` waits for completion and output, and `RunRequests` makes all other store
requests. Each request is implemented once, as a coroutine that takes a `Waiter`. A blocking method
passes a `Blocking` waiter and drives the coroutine with `finish`. Its async version passes a waiter
that awaits.

Stored actor state and journals contain pickles of these classes, so they must stay in this module.
"""

import pickle
from collections import deque
from collections.abc import Generator
from concurrent.futures import Future
from contextvars import ContextVar
from math import inf
from sys import maxsize
from typing import TYPE_CHECKING, Any, Final, Self

from paxos_ray.client.client import Client
from paxos_ray.client.home import home, is_same_island
from paxos_ray.client.live_iterator import limit_of
from paxos_ray.client.program_end import result_of, result_of_async
from paxos_ray.durable.calling.context_base import current_parent
from paxos_ray.durable.calling.large_values import RunName
from paxos_ray.durable.calling.method_options import checked_id
from paxos_ray.durable.calling.waiters import Blocking, awaiting, finish
from paxos_ray.durable.workflows.client.relatives import Family, Relative
from paxos_ray.durable.workflows.client.run_requests import RunRequests
from paxos_ray.durable.workflows.client.run_waits import EndWait, next_output
from paxos_ray.durable.workflows.journal import KEEP, OutputRow
from paxos_ray.durable.workflows.reports import (
    RunHistory,
    RunOutput,
    RunStatus,
    RunStep,
)
from paxos_ray.handles.idempotency import IdempotencyKey
from paxos_ray.handles.identified import Identified
from paxos_ray.handles.messages import TIMEOUT_S
from paxos_ray.machines.actors.schema.keys import ActorKey, encode_key
from paxos_ray.machines.actors.schema.run_rows import OutputPage
from paxos_ray.machines.user_code.changed_classes import unpack_result
from paxos_ray.machines.values.checks import Duration, integer
from paxos_ray.system.logs import log

if TYPE_CHECKING:
    from paxos_ray.durable.workflows.client.asking import Asking


ASK_TIMEOUT_S: Final = 60.0
"""Unlike `TIMEOUT_S`, this default also applies in steps."""

_GAP_WARNING: Final = "%r has dropped its oldest output, so this reader skips offsets %d to %d"


pickled_ids: ContextVar[set[str] | None] = ContextVar("paxos_ray pickled runs", default=None)
"""Collects the run IDs and `Stored` digests that are pickled while it is set.

This tells a run that continues as new which children and large values it passes on, so that the
store can retain them.
"""


class Run[R](Identified):
    """A handle for awaiting, monitoring and controlling one invocation of a workflow.

    Get a handle from `method.start(…)` or `Actors.run`. You can pass it to any process and store it
    in actor state. The type parameter `R` is the run's result type.

    Every blocking method has an async version, such as `status_async`, and `await run` is shorthand
    for `await run.result_async()`. Methods raise `UnknownRun` if the run does not exist.

    Attributes:
        group: The name of the actor group.
        key: The key of the run's actor.
        id: The run ID.

    Example:
        ```python
        class Refund:
            @paxos_ray.workflow
            async def request(self):
                return await paxos_ray.context().receive("approval")

        run = island.actors("refunds", Refund)["order 17"].request.start()
        run.signal("approval", True)
        print(run.result())  # True
        ```

    #### Inside a durable actor

    In a durable actor's method, `signal` and `cancel` are messages. They are sent on commit and do
    not raise errors such as `UnknownRun`. A signal to an unknown run becomes a dead message, which
    raises an alarm and can be revived. Once there are 1,000 dead messages to objects, or 32 MiB of
    messages to objects, further signals to unknown runs are dropped. Cancelling an unknown run does
    nothing.

    #### Retention

    A completed or cancelled run is kept for the group's `keep_runs_s`, even if its actor is
    deleted. A child is kept longer while its parent can still look it up: until the parent
    completes, is cancelled or is deleted. If a step called the child, this lasts only until the
    step's result is recorded. Only time during which the island is running counts toward retention.

    A failed run is kept until it is retried or deleted, or until `keep_failed_runs_s` elapses. Its
    children and the idempotency keys of its unfinished steps are kept with it. However, a periodic
    timer keeps only its latest 100 failed runs, or fewer once the group's timers have 10,000 in
    total. A run that was retried still counts toward these limits.
    """

    __slots__ = ("_actor", "_client", "_created_at", "_owner", "group", "id", "key")

    def __init__(self, client: Client, group: str, key: ActorKey, id: str) -> None:
        self._client = client
        self._actor = encode_key(key)
        self.group = group
        self.key = key
        self.id = checked_id(id)
        # The run whose code created or loaded this handle, if any. The store must be told when that
        # run receives this run's error, even in a thread without its context (rule "delivered
        # errors").
        self._owner = current_parent(client.island_id)
        self._created_at = -inf  # see `announced_reply`

    def __repr__(self) -> str:
        return f"Run({self.id!r} of {self.group}[{self.key!r}])"

    def __reduce__(self) -> tuple[Any, ...]:
        note_pickled(self.id)
        return Run, (self._client, self.group, self.key, self.id)

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, Run) or self._identity != other._identity:
            return False
        return is_same_island(self._client, other._client)

    def __hash__(self) -> int:
        return hash(self._identity)

    def _identifiers(self) -> tuple[object, ...]:
        return self._actor, self.group, self.key, self.id

    def result(self, timeout_s: Duration | None = None) -> R:
        """Wait for the run to finish and return its result.

        The wait continues through island outages.

        Args:
            timeout_s: Maximum time to wait, in seconds. By default, waits forever.

        Returns:
            The workflow method's return value.

        Raises:
            Exception: The exception that the workflow method raised.
            RunCancelled: The run was cancelled.
            TimedOut: The run did not finish in time. It keeps running.
        """
        value: R = self._end_wait(self._blocking, timeout_s).result()
        return value

    async def result_async(self, timeout_s: Duration | None = None) -> R:
        """Async version of `result`. Cancelling it does not cancel the run."""
        value: R = await self._end_wait(self._awaiting, timeout_s).result_async()
        return value

    def __await__(self) -> Generator[Any, None, R]:
        return self.result_async().__await__()

    def wait(self, timeout_s: Duration | None = None) -> RunStatus:
        """Wait for the run to finish and return its status.

        Unlike `result`, this does not raise if the run failed or is still open.

        Args:
            timeout_s: Maximum time to wait, in seconds. By default, waits forever.

        Returns:
            The status after the run ends or the timeout expires.
        """
        finish(self._end_wait(self._blocking, timeout_s).reply(must_end=False))
        return self.status()

    async def wait_async(self, timeout_s: Duration | None = None) -> RunStatus:
        """Async version of `wait`."""
        await self._end_wait(self._awaiting, timeout_s).reply(must_end=False)
        return await self.status_async()

    def status(self, *, timeout_s: Duration = TIMEOUT_S) -> RunStatus:
        """Return the run's current status.

        Args:
            timeout_s: Maximum time to wait for the island, in seconds. Defaults to 120, or to no
                timeout in a step.

        Returns:
            The run's state, its latest output, and what it is waiting for or why it failed.
        """
        return finish(self._blocking.status(timeout_s))

    async def status_async(self, *, timeout_s: Duration = TIMEOUT_S) -> RunStatus:
        """Async version of `status`."""
        return await self._awaiting.status(timeout_s)

    def steps(self) -> list[RunStep]:
        """Return the run's steps in start order, with their attempts and results."""
        return self.history().steps

    async def steps_async(self) -> list[RunStep]:
        """Async version of `steps`."""
        return (await self.history_async()).steps

    def history(self) -> RunHistory:
        """Return the run's status, steps, timers, signals and retries.

        This requires neither your classes nor a host.
        """
        return finish(self._blocking.history())

    async def history_async(self) -> RunHistory:
        """Async version of `history`."""
        return await self._awaiting.history()

    def parent(self) -> Run[Any] | None:
        """Return the run that started this one.

        Returns:
            The parent, or None if there is no parent or it was deleted or has expired.
        """
        parent = self._family(most=1).parent
        return None if parent is None else self._handle_of(parent)

    async def parent_async(self) -> Run[Any] | None:
        """Async version of `parent`."""
        parent = (await self._awaiting.family(most=1)).parent
        return None if parent is None else self._handle_of(parent)

    def children(self) -> list[Run[Any]]:
        """Return the runs that this run started on its island and that still exist.

        Returns:
            The children, sorted by group name and then by arrival.

        #### What counts as a child

        A child is a run created by a `start`, call or message from the workflow method or its
        steps. This excludes a run whose ID already existed, and runs started by a timer, a Ray
        task, another actor's plain method, or a thread without the step's context. A call or
        message creates its run only when the target actor is free.

        A run has only one parent. If a second run starts the same ID, cancelling that second run
        does not affect the child. A run keeps its children when it is retried or continues as new.
        """
        return list(map(self._handle_of, self._family().children))

    async def children_async(self) -> list[Run[Any]]:
        """Async version of `children`."""
        family = await self._awaiting.family()
        return list(map(self._handle_of, family.children))

    def follow(self, after: int = 0, *, timeout_s: Duration | None = None) -> RunFollower:
        """Stream the run's output until the run ends.

        If the run has already dropped the next output, the iterator logs a warning and skips to the
        oldest remaining output; see `RunOutput.dropped`. It also logs a warning with the reason if
        the run is paused or is queued behind a paused run.

        Args:
            after: The offset after which to start. Defaults to 0, the beginning.
            timeout_s: Maximum time to wait for each output, in seconds. By default, waits forever.

        Returns:
            An iterator of `RunOutput` items, for use with `for` or `async for`.

        Raises:
            TimedOut: During iteration, no output arrived within `timeout_s`.
            UnknownRun: The run was erased or deleted during iteration.
        """
        return RunFollower(self._client, self, integer("after", after, 0), limit_of(timeout_s))

    def signal(
        self,
        name: str,
        value: Any = None,
        *,
        idempotency_key: str | None = None,
        idempotency_ttl_ms: Duration | None = None,
        compare_by: str | None = None,
    ) -> None:
        """Send a value that the workflow reads with `context().receive(name)`.

        Returns once the signal is in the log. Signals go ahead of any calls that are waiting for
        the actor. A signal may still arrive after `NoQuorum` or `TimedOut`, so give it an
        idempotency key if you plan to resend it.

        Args:
            name: The name that the workflow passes to `receive`.
            value: The value to send. Defaults to None.
            idempotency_key: A deduplication key. If several signals have the same key, only the
                first is sent.
            idempotency_ttl_ms: The key's lifetime, in milliseconds. If this is more than an hour,
                the key stays valid for at least that long no matter what happens to the run, and
                also applies to a new run with the same ID.
            compare_by: A string used to compare repeated signals, instead of their values.

        Raises:
            WrongRunState: The run has ended.
            IdempotencyConflict: The key was used with a different name or value.
            TooLarge: The value is too large.
            TooManyMessages: Too many signals or messages are waiting.
            IslandFull: The island is full.

        #### Key lifetime

        A key lasts as long as the run is retained, including across retries and `continue_as_new`.
        Repeating a signal therefore succeeds even after the run ends or when the island is full.
        Within an hour, it succeeds even if the run no longer exists. Keys older than a run's latest
        100,000 are each kept for at least a day.

        #### Unread signals

        A run can end while signals are buffered or in flight. Its status counts them in
        `unread_signals`, its history shows their values, and its host logs a warning. If the island
        is full or the run has 1,000 unread signals, a signal that a method sends after the run ends
        is counted but not stored.
        """
        finish(self._blocking.signal(name, value, idempotency_key, idempotency_ttl_ms, compare_by))

    async def signal_async(
        self,
        name: str,
        value: Any = None,
        *,
        idempotency_key: str | None = None,
        idempotency_ttl_ms: Duration | None = None,
        compare_by: str | None = None,
    ) -> None:
        """Async version of `signal`."""
        await self._awaiting.signal(name, value, idempotency_key, idempotency_ttl_ms, compare_by)

    def ask(
        self,
        name: str,
        value: Any = None,
        *,
        timeout_s: Duration | None = ASK_TIMEOUT_S,
        idempotency_key: str | None = None,
        idempotency_ttl_ms: Duration | None = None,
        compare_by: str | None = None,
    ) -> Any:
        """Send the workflow a request, wait until its reply is committed, and return that reply.

        The workflow receives it from `context().request(name)`. A request is ordered, stored and
        replayed as a signal is. Another workflow asks with `await step(run.ask, name, value)`.
        Requests from steps get idempotency keys automatically. A step that fails with the error
        from `RunRequest.fail` sends a new request when it runs again, unless you pass a key or the
        step made further calls after the refusal.

        Args:
            name: The name that the workflow passes to `request`.
            value: The request's value. Defaults to None.
            timeout_s: Maximum time to wait, in seconds. Defaults to 60, even in a step, since a
                child may ask a parent that waits for it. None waits forever.
            idempotency_key: Repeating this key for the same run ID returns the first request's
                reply or error without a second delivery, even after the run has ended.
            idempotency_ttl_ms: How long the key lasts after the reply, in milliseconds. Defaults
                to an hour. Replies are kept for at least a minute and at most a week.
            compare_by: A string by which repeated requests are compared, instead of their values.

        Returns:
            The value that the workflow passed to `RunRequest.reply`.

        Raises:
            Exception: The error that the workflow passed to `RunRequest.fail`.
            TimedOut: No reply arrived in time. The request is not withdrawn.
            WrongRunState: The run completed, failed or was cancelled before it replied, or it
                read the request and then continued as new. If a failed run is retried, it can
                still handle the requests that were open.
            UnknownRun: The run does not exist, or was removed before it replied.
            ActorErased: The actor was erased after the request was sent.
            IdempotencyConflict: The key was used with another name or value.
            InvalidArguments: The value cannot be pickled, or does not fit the run's classes.
            TooManyMessages: The run has 10,000 unanswered requests, or too many signals wait.
        """
        key = IdempotencyKey.checked(idempotency_key, idempotency_ttl_ms)
        asking = _asking(self._blocking, name, timeout_s)
        # Outside the coroutine, which would turn a workflow's StopIteration into a RuntimeError.
        return asking.load(finish(asking.encoded_reply(value, key, compare_by)))

    async def ask_async(
        self,
        name: str,
        value: Any = None,
        *,
        timeout_s: Duration | None = ASK_TIMEOUT_S,
        idempotency_key: str | None = None,
        idempotency_ttl_ms: Duration | None = None,
        compare_by: str | None = None,
    ) -> Any:
        """Async version of `ask`. Cancelling it does not withdraw the request."""
        key = IdempotencyKey.checked(idempotency_key, idempotency_ttl_ms)
        asking = _asking(self._awaiting, name, timeout_s)
        return asking.load(await asking.encoded_reply(value, key, compare_by))

    def cancel(self, *, force: bool = False, children: bool = False) -> bool:
        """Request cancellation of the run, without waiting for it to end.

        This raises `asyncio.CancelledError` once in the workflow method and cancels the steps that
        the method is waiting for. The method can then call cleanup steps, which start after the
        cancelled steps end.

        Args:
            force: Whether to end the run without running its method. This is the only way to cancel
                a paused run. Defaults to False.
            children: Whether to also cancel the run's descendants. Defaults to False.

        Returns:
            False if the run had already ended, and True otherwise. Always True in a durable actor's
            method, where the cancellation is a message.

        Raises:
            WrongRunState: The run is paused and `force` is False.

        #### When cancellation takes effect

        While the method is waiting for a step with `undo=True`, a cancellation without `force` is
        deferred. It has no effect if the method then ends without waiting for anything else.

        Forcibly deleting the actor also ends the run without running its method. No matter how a
        run ends, its unfinished steps are cancelled.

        #### Steps that keep running

        Threads and calls to other actors cannot be interrupted, so a cancelled step may still do
        its work. Its attempt is then marked `is_late`, and a retry uses its outcome. A coroutine
        that receives `CancelledError` counts as cancelled even if it finishes its work. Once an
        attempt's `grace_s` has elapsed, or if the host dies first, only steps with `undo=True` wait
        for it.

        A Ray actor method may finish even after an undo. It can also count as cancelled even though
        it finished, so make it idempotent.

        #### What cleanup waits for

        New steps also wait for steps that were cancelled by another step's error, as in a task
        group. Only undo steps wait for:

        - Steps cancelled by a timeout or a lost race.
        - Steps that are not cancelled. As in any `asyncio` program, these are the steps in `wait`,
          `as_completed` or `shield`, and the remaining steps after an error in `gather`.
        - A run or a reply, after the wait for it is cancelled. The wait itself ends immediately.
          An undo does not wait for a reply from a run that is waiting for the undo's run.
          An undo that calls this method does not wait for this run. If a run has waited only for
          signals for `grace_s`, an undo that cancels another run stops waiting for it, and an undo
          that takes it as an argument stops waiting for its reply.

        Later undos also wait while a cancelled or failed child, or one of its descendants, is
        queued or has a step running. The same applies to a run that an undo cancelled with this
        method, and to a child, request or call that a step left open when it returned.

        Nothing waits for any other run that a step only started, signalled or followed, or that a
        step's Ray task waited for. Messages and run starts never wait, so use a step to undo work.
        A thread blocked in `child.result()` delays cleanup, so wait with `step(child.result)`
        instead.

        #### Cancelling children

        With `children=True`, the island then cancels all descendants in the same way, even if this
        run or an intermediate one has ended. A child whose start is still in flight is cancelled on
        arrival and may have started its first steps by then. Without `force`, children that a
        method started after its own cancellation or in an undo step are spared, and a paused child
        receives its cancellation when it resumes. With `force`, no run in the tree cleans up.

        Cancellation does not propagate through a deleted or expired run or a retired group, either
        to existing children or to those that arrive late. A run can start children again if it is
        retried, or if it catches its cancellation and continues as new.

        A parent does not wait for its cancelled children. To wait for one, use `step(child.result)`
        and catch `RunCancelled`. A child can still end while one of its step threads is running, so
        mark the steps that undo its work with `undo=True`.
        """
        return finish(self._blocking.cancel(force, children))

    async def cancel_async(self, *, force: bool = False, children: bool = False) -> bool:
        """Async version of `cancel`."""
        return await self._awaiting.cancel(force, children)

    def retry(
        self,
        *,
        from_step: str | None = None,
        new_keys: bool | None = None,
        keep_version: bool | None = None,
    ) -> int | None:
        """Resume a failed or paused run.

        Steps run again if their errors were the last thing that happened in the run. Other steps
        that have an outcome do not.

        Args:
            from_step: The name or ID of a step to rewind a failed run to. By default, the run
                resumes where it stopped.
            new_keys: With `from_step`, whether to repeat the calls that failed or cancelled steps
                already made. Required if there are such calls.
            keep_version: Whether a pinned run, and any pinned children that it retries, keep their
                code. Defaults to True in a method or step, and to False elsewhere.

        Returns:
            The code version that the run will use. This is None for a paused run that is not
            pinned. It is also None if a run that may change versions has to wait, for example
            behind another run on its actor or for more than 10 seconds. The status shows the
            version later.

        Raises:
            WrongRunState: The run is neither failed nor paused, `from_step` was passed for a run
                that has not failed, or new keys would not repeat a failed child's work.
            InvalidArgument: `from_step` does not match exactly one step, `new_keys` is required
                but missing, or `new_keys=True` was passed without `from_step`.

        #### Code versions

        An unpinned run uses the current code. Unless they keep their version, a pinned run and its
        pinned children switch to the current code if it is compatible. If it is not, this method
        logs the reason. A run that keeps its code fails again if newer code has modified its actor
        in the meantime. A child keeps its code if anything is deployed on the island between this
        retry and the child's retry.

        #### In a failure handler

        In an `on_failure` handler of the run's actor, the retry is a message that is sent on
        commit. It always keeps the version and returns None. It has no effect if the run is no
        longer failed, if `cancel` was called on the failed run, or if the parent has received the
        run's error. A handler that is a workflow must use a step to pass `from_step`.

        #### Replay

        The replay starts from the actor's current state. If an attribute that supplied a completed
        step's arguments has changed, the run fails again unless that step has a `key`.

        If the method called other steps, sent messages or finished a wait after a step's error, for
        example in a `finally` block, that step raises its recorded error again. This prevents a run
        that refunded a payment from continuing as if it had not.

        An expired `asyncio.timeout` stays expired. A failed run's other timers are suspended until
        the retry, and its signals are kept. The run first waits up to `grace_s` for any cancelled
        attempts, and it uses their late results.

        #### Failed children

        A child that failed before the retry is also retried when a step next waits for it. However,
        a step that caught the child's error or made more calls after it receives the same error
        again, as does a Ray task that waits for the child. In those cases, retry the child first.
        The same applies if a step waits for the child by polling or in a thread pool, and to a run
        that this one joined or did not start.

        A parent has received a child's error once one of its steps has called the child, waited for
        its result or reply, or read its status or history. After that, neither a handler nor
        `paxos-ray runs retry` with a filter retries the child, and the child raises no alarm.
        Handlers and filters also skip the descendants of such a child or of a cancelled run, and
        runs that their parent started before an undo. Those runs do raise the alarm.

        #### Retrying from a step

        With `from_step`, that step runs again, along with everything that the method did after its
        outcome. Steps that had completed get new `call_id`s, messages are resent, and signals are
        redelivered to the method.

        A step that failed or was cancelled may have made some of its calls. Only you know whether
        the method undid them, so set `new_keys` accordingly:

        - True: The calls are repeated. Each step that runs again gets a new `call_id` and new
          idempotency keys, and has no checkpoint. Each `start` that the method repeats creates a
          new run unless it has a `run_id`.
        - False: The calls count as already made, and a repeated `start` returns the same run.
        - None: Raises `InvalidArgument` if calls on this island would be skipped, and lists them.
          A run that was started before feature level 23 is retried as with False, with a warning.

        New keys do not replace a child that was started before the step or with a `run_id`. If such
        a child failed after doing some work, True raises `WrongRunState`, and None raises
        `InvalidArgument`. Retry the child first, or forcibly delete it if the run will not wait for
        it.

        A retry that rewinds past a completed step with `undo=True` always warns about the steps and
        run starts that it keeps.
        """
        return finish(self._blocking.retry(from_step, new_keys, keep_version))

    async def retry_async(
        self,
        *,
        from_step: str | None = None,
        new_keys: bool | None = None,
        keep_version: bool | None = None,
    ) -> int | None:
        """Async version of `retry`."""
        return await self._awaiting.retry(from_step, new_keys, keep_version)

    def pin(self) -> int:
        """Pin the run to the code that it last ran with.

        The run finishes on that code as if its workflow were `pinned`, and resumes if it was
        paused. The pin lasts until the run continues as new, or until a move or retry switches it
        to the current code.

        Returns:
            The version that the run is pinned to.

        Raises:
            WrongRunState: The run is queued or has ended.
        """
        return finish(self._blocking.pin())

    async def pin_async(self) -> int:
        """Async version of `pin`."""
        return await self._awaiting.pin()

    def restart_step(self, name: str, *, timeout_s: Duration = TIMEOUT_S) -> bool:
        """Cancel a step's running attempt and start a new one immediately.

        A restart does not count toward the step's `attempts` and is invisible to the workflow
        method. This call has no idempotency key, so repeating it restarts the step again.

        Args:
            name: The step's name or ID.
            timeout_s: Maximum time to wait for a response, in seconds. Defaults to 120, or to no
                timeout in a step.

        Returns:
            True if the step was restarted, or False if no such step is running.

        Raises:
            InvalidArgument: More than one matching step is running.
            TimedOut: The restart was not confirmed in time.

        #### The old attempt

        A thread cannot be interrupted, so it may still finish its work alongside the new attempt. A
        Ray task or detached step restarts once the old attempt ends, or after `grace_s` at the
        latest. An undo step that is waiting for cancelled attempts or their children starts without
        waiting any longer.

        #### Backpressure

        This method first reads the run's status. Like any read, that blocks while this process has
        too many pending calls. In that case, use another process or `paxos-ray runs restart-step`.
        """
        return finish(self._blocking.restart_step(name, timeout_s))

    async def restart_step_async(self, name: str, *, timeout_s: Duration = TIMEOUT_S) -> bool:
        """Async version of `restart_step`."""
        return await self._awaiting.restart_step(name, timeout_s)

    def delete(self, *, force: bool = False) -> None:
        """Delete a run that has ended so that its ID can be reused.

        This also frees the idempotency keys of each failed step that had only one attempt.

        Args:
            force: Whether to delete the run even if its parent can still look it up. Defaults to
                False.

        Raises:
            WrongRunState: The run has not ended, or a run that started it can still look it up.

        #### Deleting a child

        You can delete a child that its parent still needs by passing `force`, or from one of the
        parent's steps. The parent then fails if it waits for the child, and a step that runs again
        starts the child again.

        #### In a failure handler

        In an `on_failure` handler, `delete` is a message, like `retry`. Even with `force`, the run
        is deleted only once its parent can no longer look it up.
        """
        finish(self._blocking.delete(force))

    async def delete_async(self, *, force: bool = False) -> None:
        """Async version of `delete`."""
        await self._awaiting.delete(force)

    @property
    def _identity(self) -> tuple[str, ...]:
        return self._client.island, self.group, self._actor, self.id

    @property
    def _blocking(self) -> RunRequests:
        name = RunName(self.group, self._actor, self.id)
        return RunRequests(Blocking(self._client), name, self, self._owner)

    @property
    def _awaiting(self) -> RunRequests:
        name = RunName(self.group, self._actor, self.id)
        return RunRequests(awaiting(self._client), name, self, self._owner)

    def _end_wait(self, requests: RunRequests, timeout_s: Duration | None) -> EndWait:
        return EndWait(requests, timeout_s, self._created_at)

    def _family(self, most: int = maxsize) -> Family:
        return finish(self._blocking.family(most))

    def _handle_of(self, relative: Relative) -> Run[Any]:
        return Run(self._client, relative.group, relative.status.key, relative.status.id)


class RunFollower:
    """An iterator over a run's `RunOutput` items, returned by `Run.follow`.

    You can keep iterating after `TimedOut` or a cancelled wait.
    """

    # The number of outputs that the run dropped between `offset` and the first item in `_rows`.
    # Pickles from earlier releases do not have this attribute.
    _dropped = 0

    def __init__(self, client: Client, run: Run[Any], after: int, limit_s: float | None) -> None:
        self._client = client
        self._run = run
        self._limit_s = limit_s
        self._rows: deque[bytes] = deque()  # read from the store, but not returned yet
        self.offset = after
        """The offset of the last output that this follower has returned."""

    def __iter__(self) -> Self:
        return self

    def __aiter__(self) -> Self:
        return self

    def __next__(self) -> RunOutput:
        if not self._rows:
            page = self._next_page()
            try:
                self._add(result_of(page))
            finally:
                page.cancel()  # after Ctrl-C
        if not self._rows:
            raise StopIteration
        return self._take()

    async def __anext__(self) -> RunOutput:
        if not self._rows:
            self._add(await result_of_async(self._next_page()))
        if not self._rows:
            raise StopAsyncIteration
        return self._take()

    def _next_page(self) -> Future[OutputPage]:
        run = self._run
        name = RunName(run.group, encode_key(run.key), run.id)
        return next_output(self._client, name, run, self.offset, self._limit_s)

    def _add(self, page: OutputPage) -> None:
        self._rows += page.rows
        self._dropped = max(page.dropped - self.offset, 0)

    def _take(self) -> RunOutput:
        row = OutputRow._make(pickle.loads(self._rows.popleft()))
        dropped = self._dropped
        self._dropped = 0
        if dropped:
            log.warning(_GAP_WARNING, self._run, self.offset + 1, self.offset + dropped)
        value = None
        keep = 0
        self.offset += dropped + 1
        if row.payload:  # an empty payload means that the step is restarting
            with home.set(self._client):
                (value,), keywords = unpack_result(row.payload)
            keep = keywords.get(KEEP)
        step = row.step or None
        return RunOutput(self.offset, value, step, not row.payload, dropped, keep)


def note_pickled(id: str) -> None:
    """Record the ID of a run handle, or the digest of a `Stored`, as it is pickled."""
    if (ids := pickled_ids.get()) is not None:
        ids.add(id)


def _asking(requests: RunRequests, name: str, timeout_s: Duration | None) -> Asking:
    from paxos_ray.durable.workflows.client.asking import Asking  # most programs never ask

    return Asking(requests, name, timeout_s)
