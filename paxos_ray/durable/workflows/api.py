"""The `workflow` decorator and the `step` object, the API for writing workflows.

Most of this file is reference documentation that appears in the manual. `workflow` only marks a
method. `step` validates a call and passes it to the run's `Execution`, which does the rest. Every
module that defines a workflow imports this one, so it loads the code that runs them only on use.

A new step option needs a keyword in `StepCaller.options` and a field in `StepOptions`.
"""

import inspect
import sys
from collections.abc import Awaitable, Callable, Coroutine, Mapping
from types import FunctionType
from typing import Any, Final, overload

from paxos_ray.durable.workflows.attempts.retry_on import RetryOn, checked_retry_on
from paxos_ray.durable.workflows.attempts.step_orders import check_ray_options
from paxos_ray.durable.workflows.steps import StepOptions
from paxos_ray.machines.classes.decorators import ON_FAILURE_MARK, PINNED, WORKFLOW_MARK
from paxos_ray.machines.errors import InvalidClass, NoContext
from paxos_ray.machines.values.checks import Duration, flag, integer, seconds, text
from paxos_ray.machines.values.limits import within_name_limit
from paxos_ray.wire.errors import InvalidArgument

_MAX_LABEL_LENGTH: Final = 100


@overload
def workflow[F: Callable[..., Coroutine[Any, Any, Any]]](method: F) -> F: ...
@overload
def workflow[F: Callable[..., Coroutine[Any, Any, Any]]](
    *, pinned: bool = ..., on_failure: str | None = ...
) -> Callable[[F], F]: ...
def workflow[F: Callable[..., Coroutine[Any, Any, Any]]](
    method: F | None = None, *, pinned: bool = False, on_failure: str | None = None
) -> F | Callable[[F], F]:
    """Mark an `async` method of a durable actor as a workflow.

    After a crash, a workflow resumes at the `step` where it left off. It does not hold a thread
    while it waits. The code between steps runs again on every replay, so it must be deterministic.

    The actor's attributes are updated once, when the method returns. Until then, only a `query`
    with `live=True` sees the method's changes.

    Args:
        method: The method to mark. Omit it to pass options, as in `@workflow(pinned=True)`.
        pinned: Whether each run keeps the code that it started with. Defaults to False.
        on_failure: The name of a method in the same class, the *handler*, to call each time a run
            fails. By default, there is no handler.

    Returns:
        The marked method, or a decorator if `method` is omitted.

    Raises:
        InvalidClass: The method is not a coroutine function, or an option is invalid.

    Example:
        ```python
        class Greeter:
            @paxos_ray.workflow
            async def greet(self, name):
                return await paxos_ray.step(str.title, f"hello, {name}")

        run = island.actors("greeters", Greeter)["ann"].greet.start("ann")
        print(run.result())  # Hello, Ann
        ```

    #### Failure handlers

    Each time a run fails, its actor receives one message that calls the handler with the `Run` and
    the last 8,192 characters of the error. This includes a start that the island gives up on, and
    each failure after a retry. Paused and cancelled runs do not count as failed. The handler can be
    private, and it can be a workflow. Inside it, calls to `retry` and `delete` on the actor's runs
    take effect on commit, like messages.

    A handler that raises is retried like any other message and eventually becomes a dead message.
    If the island is full, a handler that adds data waits for space.

    A handler that is a workflow gets its own run, and only this kind of handler inherits the tenant
    and priority. Because the failed run was already admitted, the handler can exceed `max_runs` and
    does not count against its rate limit. The retry waits its turn.

    A pinned run's failure is handled by the run's own code, so the run can still be retried with
    that code. If the handler is a workflow, it is pinned to the same version. The current code
    handles the failure instead if it has modified the actor in the meantime, or if the run's code
    cannot be loaded. If the current code then has no such method, the message becomes a dead
    message or the handler's run fails.

    #### Pinned runs

    With `pinned=True`, each run keeps the code that it started with: the method, its steps, and
    their classes and constants. The actor is migrated after the run ends. `continue_as_new`,
    children and queued runs use the current code. Ordinary queries also use the current code, and
    each one migrates its own copy of the actor. Live queries use the run's code.

    A pinned run uses the current Python, packages, `runtime_env` and settings. It pauses if:

    - Its code cannot be loaded in that environment.
    - A pickled function imports a module in its body, and that module's file has changed.
    - It cannot load a value that a step received from newer code.

    A signal that the run cannot load becomes a dead message. The run's timers and messages are
    delivered to the current code.

    Only a source deployment preserves each version's files. With a pickled class, the run pauses as
    soon as an imported file changes on the node that runs its host or a detached step, even before
    a deployment. Ray tasks and actors that have already started are not checked. Tracebacks from
    older pickled code show its version and line numbers, but no source lines.

    Values that cross versions are matched by class name and field name. Each version receives
    results, errors and signals as instances of its own classes, except in a thread without the
    step's context. You can add a field that has a default. If you rename a field, the call or step
    that receives the value fails, and the run cannot be moved. A class without pinned workflows
    loads a call's response the same way it loads stored state.

    #### Determinism

    In the workflow method itself, calling a handle or awaiting a socket, a thread or a Ray
    reference raises `NestedCall`. Iterate over a set in `sorted` order, unless all its members come
    from `create_task`, `create_future`, `gather` or `shield`.

    A run fails if it switches tasks 5 million times without a step, timer or signal, for example by
    looping on `asyncio.sleep(0)`. It fails much sooner if a task keeps ignoring cancellations, for
    example by continuing to wait inside a cancelled anyio scope.

    Each host monitors its first five runs of each workflow and warns if the method uses the network
    or starts a process or a Ray task. It also warns if a step mutates a small argument or a
    variable of the method, or if a run starts itself with its own ID, which has no effect.

    If a step changes the actor's stored attributes, the run fails with `NotDeterministic`, and a
    retry runs that step again with the same idempotency keys. A detached step that changes its copy
    of `self` raises that error. The check covers containers, NumPy and pandas values, and instances
    of your own classes. It ignores transient and cached attributes, other libraries' objects, and
    changes made at the very moment that another branch of the method runs. It reads the state for
    each step that can reach `self`, so pass only what a step needs if the actor is large.

    #### Sleeping

    Sleeps use wall-clock time, so they include any time that the island is down. New code can
    lengthen a sleep that has already started. A deployment does not wake runs, so a shorter sleep
    takes effect only when something else wakes the run, such as a signal with any name.

    #### Starting and ordering

    If you invoke a workflow with a plain call, the run starts when the actor is free. Only from
    that point can it outlive its caller.

    A program's calls to one actor stay in order. A call that is waiting for a run therefore also
    blocks the program's next `start` or `send` to that actor, and any queries behind them. While an
    actor is busy, prefer `send` to a call.

    If you `start` a workflow that exists only in new code, the run stays queued until a new host
    owns its actor. In the meantime, calls to that actor go ahead of it.

    #### Tasks and cleanup

    As in any `asyncio` program, nothing waits for a task that you do not await. The task is
    cancelled when the run ends. Use a task group instead of `gather` if every branch must clean up.
    Cancel any task that `asyncio.wait` leaves blocked in `receive`. The host warns if the method
    waits for a signal that such a task has consumed. Async generators that the method leaves open
    are closed before the run ends, so their `finally` blocks can call steps and send messages.

    `finally` blocks also run when a host evicts a waiting run from memory. In that case, their
    steps and messages have no effect, and `context().is_replaying` is true.

    #### When the island is full

    No steps start while the island is full. Queued runs wait for space, as do runs started by a
    timer or a message. An open run wakes up once more so that it can finish, and then it also
    waits. You can still cancel it, but its cleanup steps wait for space.
    """
    if type(pinned) is not bool:
        raise InvalidClass(f"pinned must be True or False, not {pinned!r}")
    if on_failure is not None and (type(on_failure) is not str or not on_failure):
        raise InvalidClass(f"on_failure must be the name of a method, not {on_failure!r}")

    def mark(method: F) -> F:
        if not (isinstance(method, FunctionType) and inspect.iscoroutinefunction(method)):
            name = getattr(method, "__qualname__", repr(method))
            why = "write it with `async def`, without yield"
            raise InvalidClass(f"{name} cannot be a workflow: {why}")
        setattr(method, WORKFLOW_MARK, PINNED if pinned else True)
        if on_failure is not None:
            setattr(method, ON_FAILURE_MARK, on_failure)
        return method

    return mark if method is None else mark(method)


class StepCaller:
    """The type of `step`, which calls a function from a workflow and records the outcome.

    Write `await step(charge, order)` or `await step.options(attempts=3)(charge, order)`.

    The following rules matter when you change code while runs are open, or when a step runs twice.

    #### Step identity

    A replay identifies a step by its function name, its arguments, and the number of times that
    combination has occurred. Plain values, buffers, NumPy arrays and pandas DataFrames are
    identified by content, even when captured by a lambda or closure. A lambda is also identified by
    the names and constants it contains. Steps that differ only in other objects are distinguished
    by call order, and the host warns if they run concurrently. In the same way, a message is
    identified by its recipient and arguments.

    A named tuple, frozen dataclass or frozen model is identified by its class name and the fields
    that differ from their defaults. You can therefore add a field with a default, but changing a
    default can pause a run. A default factory must be the class of an empty container or of another
    such record.

    #### Changed arguments and functions

    The journal also stores content digests for dataclasses, models, tensors, PyArrow and Polars
    tables, exceptions, and `collections` containers. The run pauses if new code passes different
    content, or if two steps have swapped places. The exceptions are:

    - A class can gain or lose a field.
    - A field, or an item of a small dict or tuple in a field, is not compared if it differs on
      every replay, is mutated by a step, or is declared with `compare=False` or `exclude=True`.
    - Different content causes only a warning if the run's previous code now passes the same
      content, as happens with a clock. The previous code is unavailable if it cannot be loaded, or
      when an unpinned run is retried.
    - An object that does not define `==` may be a client, so it also causes only a warning, unless
      it came from the run's arguments, results or signals.
    - Other objects from installed libraries are not compared.

    The run also pauses if a step calls or passes a different function with the same name. A
    function counts as the same if it keeps either its module and qualified name, or its code and
    constants. A bound method is identified by its object's class, and a Ray actor method by the
    name of that class.

    Journals do not record functions before feature level 18, or content before level 17. In those
    cases, new code is compared against a replay with the run's previous code, if available.

    #### Schema changes and migrations

    If a class in a run's arguments, results or signals gains one field and loses another, the
    change may be a rename, which would lose the stored value. An open run therefore pauses, a
    queued run fails before it starts, and a signal that the run has not yet received becomes a dead
    message.

    A stored SQLModel, SQLAlchemy or Django row remains usable if its model loses a column. A new
    column is set to its constant default, or to None if it is merely nullable, regardless of the
    value in the database. However, a new SQLModel or dataclass field needs a constant default, or
    the code is incompatible with the run. Any other new column without a default is left unset, as
    is every new column of a saved Django row. A step loads such a column from the database (with
    SQLAlchemy, after `session.add(row)`). The workflow method fails if it reads the column, so
    `check_runs` and the hosts warn about it.

    After a migration, an open run is replayed against the migrated state. A migration must
    therefore not change a recorded step's arguments, such as from euros to cents, unless the step
    has a key.

    #### Ray tasks

    A Ray task's error is an instance of both `RayTaskError` and the class that the task raised.
    Unlike in plain Ray, it has the `args` and message of the task's exception and is pickled as
    that exception.

    A step that is a Ray task raises `CircularCall` if it calls its own actor and waits for the
    result without a timeout.

    #### Crashes and overlapping attempts

    If a step's host dies repeatedly, the step backs off before its fourth start and waits longer
    each time. After ten hosts have died, it raises `HostCrashed`.

    A host that only appeared to be dead may run a step at the same time as the new host, or later.
    If a step is restarted or a deployment stops waiting for it, the old attempt is cancelled, so
    its `except` and `finally` blocks may run. From then on, any of its calls that would get an
    idempotency key raise `TurnCancelled`, but nothing prevents it from undoing its work in another
    system.

    #### Idempotency keys

    A step's calls and messages to the island get idempotency keys. If the step repeats them with
    the same arguments, they are applied only once, even weeks later. Lock operations and taking
    from a queue do not get keys, nor do calls from a Ray task or from a thread without the step's
    context. If the step runs again, such a call causes a warning unless you give it a key.

    If an attempt skips a call that an earlier one may have undone while it handled an error, the
    step fails with `IdempotencyConflict`. After 10,000 calls, an attempt continues without keys,
    and a later attempt that could double such a call raises `TooLarge`.

    A step's idempotency keys count toward the island's key capacity. They are retained as long as
    the step can run again: until its result is recorded, or until its run completes, is cancelled,
    is deleted or continues as new. After a crash or an error, an earlier attempt may still be
    running, so the keys are kept for another day. Results larger than about 1 KB are not kept
    during that time, and the earlier attempt gets `TurnCancelled` instead.
    """

    __slots__ = ("_options",)

    def __init__(self, options: StepOptions) -> None:
        self._options = options

    def __reduce__(self) -> tuple[Any, ...]:
        return StepCaller, (self._options,)

    @overload
    def __call__[**P, R](
        self, function: Callable[P, Awaitable[R]], /, *args: P.args, **kwargs: P.kwargs
    ) -> Coroutine[Any, Any, R]: ...
    @overload
    def __call__[**P, R](
        self, function: Callable[P, R], /, *args: P.args, **kwargs: P.kwargs
    ) -> Coroutine[Any, Any, R]: ...
    def __call__(self, function: Any, /, *args: Any, **kwargs: Any) -> Coroutine[Any, Any, Any]:
        """Call a function from a workflow and record the outcome.

        Write `await step(charge, order)`. Once the outcome is recorded, the function does not run
        again. The workflow method receives a copy of the result or exception.

        Args:
            function: Any function or coroutine function, the `remote` of a Ray task or actor
                method, or a method of an island handle.
            *args: Positional arguments for the function.
            **kwargs: Keyword arguments for the function.

        Returns:
            A coroutine that returns the function's result or raises its exception.

        Raises:
            NoContext: `step` was called outside a workflow method.
            InvalidArgument: `function` is not callable, or the options are invalid.
            OperationFailed: The result cannot be stored.
            TooLarge: The result is too large to store.
            StorageError: A storage failure prevented the result from being stored.

        #### Collections

        A step cannot access the actor's collections through `self`. If you pass a collection as an
        argument, the step receives its `copy()`.

        #### When the island is down or full

        An island outage does not fail a step. The step's calls keep waiting instead of raising
        `NoQuorum`, and calls with a key are retried instead of raising `OutcomeUnknown`. The wait
        is limited only if you pass `timeout_s`, and a call may still be applied after it times out.
        A Ray task waits in the same way if its arguments include a handle.

        A full island does not fail a step either. The step's calls wait for space instead of
        raising `IslandFull`, and so does its outcome. A Ray task's calls do this only while the
        task is waiting for them.

        #### Waiting for other runs

        To wait for another run, prefer `step(child.method)`, which does not need a thread. A step
        that calls `child.start().result()` occupies one of its host's 1,000 threads. The child's
        steps can then exceed that limit, but unrelated steps wait. If a chain of such steps needs
        more than 2,000 threads, its last step fails with `TurnCancelled`.

        A host's coroutine steps share another 1,000 threads for `asyncio.to_thread`. That limit is
        fixed, so use `await run`. The host logs a warning if all these threads are occupied by
        steps that are waiting for runs.
        """
        from paxos_ray.durable.workflows.execution import current_execution

        execution = current_execution.get()
        if execution is None:
            raise NoContext(
                "step can only be used in a durable actor's method that is marked with "
                "@paxos_ray.workflow, and not within another step. Call the function directly"
            )
        is_function = type(function) is FunctionType
        if not is_function and (inspect.isawaitable(function) or not callable(function)):
            if inspect.iscoroutine(function):
                function.close()  # avoids Python's "never awaited" warning
            raise InvalidArgument(
                "step takes a function and its arguments, but got a value of type "
                f"{type(function).__name__}: write step(f, x) instead of step(f(x))"
            )
        options = self._options
        if options.ray_options and not options.detached:
            raise InvalidArgument("ray_options are for a detached step: add detached=True")
        if options.name and not options.key:
            raise InvalidArgument("only a step with a key can have a name: add key=…")
        caller = sys._getframe(1)  # noqa: SLF001 - documented
        return execution.ask_for_step((function, args, kwargs), options, caller)

    def options(
        self,
        *,
        attempts: int | None = None,
        timeout_s: Duration | None = None,
        pause_s: Duration | None = None,
        max_pause_s: Duration | None = None,
        key: str | None = None,
        label: str | None = None,
        idempotency_keys: bool | None = None,
        grace_s: Duration | None = None,
        by_reference: bool | None = None,
        silence_s: Duration | None = None,
        detached: bool | None = None,
        ray_options: Mapping[str, Any] | None = None,
        limit: str | None = None,
        retry_on: RetryOn | None = None,
        undo: bool | None = None,
        name: str | None = None,
    ) -> StepCaller:
        """Return a copy of `step` with the given options.

        Options that you omit keep their previous values.

        Args:
            attempts: How many times to try the step if it raises. Defaults to 1. Raising
                `DoNotRetry` skips the remaining attempts.
            timeout_s: Maximum duration of an attempt, in seconds. An attempt that takes longer is
                cancelled and fails with `TimedOut`. For a Ray task, this includes time spent
                waiting for resources. A thread cannot be interrupted, so it may still finish its
                work alongside the next attempt. By default, there is no timeout.
            pause_s: Delay before the second attempt, in seconds. Defaults to 0.1. The delay doubles
                with each attempt (exponential backoff), up to `max_pause_s`. An attempt can
                override it with `StepContext.retry_after`.
            max_pause_s: Maximum delay between attempts, in seconds. Defaults to 60, or to `pause_s`
                if that is longer.
            key: A string that identifies the step during replay, instead of its name and arguments.
                This also avoids the cost of hashing a large array.
            label: A human-readable string that distinguishes this step from similar ones, such as a
                file name. Replay ignores it, so you can add or change it while runs are open.
                Labels longer than 100 characters are truncated in the middle.
            idempotency_keys: Whether the step's calls to handles get idempotency keys
                automatically. Defaults to True. With keys, later attempts receive the same
                responses as the first, except from queries. Turn keys off if the step polls any
                other method or undoes its own calls before it raises.
            grace_s: How long to wait for a cancelled attempt, in seconds. Defaults to 30. The
                attempt is then abandoned, and a Ray task or a detached step's process is killed. If
                the step is a task's `remote` or returns a task's reference, the next attempt waits
                until that task has exited.
            by_reference: Whether the workflow method receives a `Stored` reference, which it can
                pass to other steps, instead of the result. Defaults to False.
            silence_s: Heartbeat timeout, in seconds. An attempt that neither saves a checkpoint nor
                emits output for this long is cancelled and fails with `TimedOut`. By default, there
                is no limit.
            detached: Whether each attempt runs in its own process, which outlives hosts and
                deployments. Defaults to False.
            ray_options: Ray actor options for a detached step's process, such as `{"num_gpus": 1}`.
                By default, the process reserves at most 0.1 CPU, or nothing on a single machine.
            limit: The name of a `Limit` in the step's group that each attempt must wait for. The
                wait does not count toward any timeout. If the group has no such limit, the step
                raises `InvalidArgument`.
            retry_on: Which errors to retry: an exception class, a tuple of classes, or a fast
                function that takes the exception and returns whether to retry. By default, errors
                of any type are retried. Has no effect without `attempts`.
            undo: Whether the step undoes earlier work, and must therefore wait for that work to
                end. Defaults to False.
            name: The name under which a step with a `key` is displayed and counted. Defaults to the
                key. If you set it, replay identifies the step by both.

        Returns:
            A `StepCaller` to call in place of `step`.

        Raises:
            InvalidArgument: An option is invalid.

        #### Retries

        Each attempt receives the lists, dicts and sets in its arguments as they were before the
        first attempt. Other objects and closure variables are shared between attempts.

        If an attempt fails with a child's error, the next attempt retries that child, like
        `Run.retry`. A step that only waits for a child is not retried if retrying the child would
        not run any step.

        `retry_on` also applies to the `TimedOut` caused by `timeout_s`. An exception group is
        retried if its class is listed or if all its members match. If the `retry_on` function
        raises, the step fails with its original error. An attempt that was lost with its host is
        always retried.

        #### Undo steps

        An undo step starts only after the run's earlier steps have ended, except for other undo
        steps, so cancel any endless background step first. It also waits for attempts that were
        cancelled or timed out, even past their `grace_s`, and for the runs and actors on this
        island that they were waiting for. If one of those hangs, an alarm reports it, and
        `Run.restart_step` lets the undo step start. The wait does not count toward the step's
        `timeout_s`.

        An undo step can miss a call made inside a function whose host died, or one that a detached
        step makes just as its process is killed. Prefer calling a child directly, as in
        `step(hotel.book)`. An undo step never waits for work on another island, and logs a warning
        if it may overtake such work.

        #### Detached steps

        The function and its arguments are pickled, and the function does not inherit the workflow
        method's context variables. A method of `self` operates on a copy of the actor. Time spent
        waiting for resources does not count toward any timeout.

        If the process dies, the step restarts immediately without using up an attempt. If it dies
        again with an unchanged checkpoint, or with none, the step backs off. The delay starts at
        `pause_s` or 1 second, whichever is longer, and doubles up to `max_pause_s`. Starting with
        the fifth such death, each one fails its attempt with `HostCrashed`.

        The function runs in the main thread, even if it is `async`, so it can install signal
        handlers. Without a handler, SIGTERM counts as a process death. `sys.exit` fails the
        attempt, even with exit code 0, so a handler that saves progress in order to resume should
        end with `os._exit(1)`. `context()` is not available in other threads, so pass the context
        to them. Any processes that the function started are stopped with the step's process, unless
        they belong to another user.

        If the class is deployed as a pickle, the function itself can pickle code only from modules
        that Ray workers can import, not from the main program. A forked child then runs the
        deployed code, whereas a spawned child imports the module's file.

        If Ray rejects the `ray_options` or cannot build their `runtime_env`, the attempt fails with
        `InvalidArgument`. This `runtime_env` cannot upload a local directory, so pass a local
        `working_dir` to `ray.init` instead. The attempt also fails with `InvalidArgument` if its
        placement group is removed before or while it runs. In the same situation, a task's `remote`
        fails with `TaskPlacementGroupRemoved`.
        """
        times = {
            "timeout_s": timeout_s,
            "pause_s": pause_s,
            "max_pause_s": max_pause_s,
            "grace_s": grace_s,
            "silence_s": silence_s,
        }
        changed: dict[str, Any] = {
            name: seconds(name, value) for name, value in times.items() if value is not None
        }
        if attempts is not None:
            changed["attempts"] = integer("attempts", attempts, 1)
        if retry_on is not None:
            changed["retry_on"] = checked_retry_on(retry_on)
        if limit is not None:
            from paxos_ray.durable.limits import check_name

            changed["limit"] = check_name(limit)
        if key is not None:
            changed["key"] = text("key", key)
        if name is not None:
            changed["name"] = within_name_limit("a step's name", text("name", name))
        if label is not None:
            changed["label"] = _checked_label(label)
        if idempotency_keys is not None:
            changed["idempotency_keys"] = flag("idempotency_keys", idempotency_keys)
        if by_reference is not None:
            changed["by_reference"] = flag("by_reference", by_reference)
        if undo is not None:
            changed["undo"] = flag("undo", undo)
        if detached is not None:
            changed["detached"] = flag("detached", detached)
        if ray_options is not None:
            changed["ray_options"] = check_ray_options(ray_options)
        earlier = self._options
        # The default maximum grows with `pause_s` so that it never shortens the first delay.
        has_default_maximum = earlier.max_pause_s == max(_DEFAULTS.max_pause_s, earlier.pause_s)
        if max_pause_s is None and has_default_maximum:
            changed["max_pause_s"] = max(earlier.max_pause_s, changed.get("pause_s", 0))
        return StepCaller(earlier._replace(**changed))


_DEFAULTS: Final = StepOptions()

step: Final = StepCaller(_DEFAULTS)
"""Call a function from a workflow and record its result or exception.

After a crash, the workflow receives the recorded outcome, and the function does not run again. See
`StepCaller.options` for retries, timeouts and other options, and `StepCaller` for the exact replay
rules.

Example:
    ```python
    def charge(cents):
        return f"paid {cents}"

    class Order:
        @paxos_ray.workflow
        async def place(self):
            deposit = await paxos_ray.step(charge, 50)
            rest = await paxos_ray.step.options(attempts=3, timeout_s=30)(charge, 200)
            return f"{deposit}, {rest}"

    print(island.actors("orders", Order)[17].place())  # paid 50, paid 200
    ```
"""


def _checked_label(label: object) -> str | None:
    """Validate a label, shortening a long one and treating an empty one as None.

    Labels often come from run data, such as file names, and unusual data must not fail the run.
    """
    if not isinstance(label, str):
        raise InvalidArgument(f"label must be a string, not {type(label).__name__}: use str()")
    plain = str.__str__(label)  # the journal must not depend on a subclass
    if len(plain) <= _MAX_LABEL_LENGTH:
        return plain or None
    half = _MAX_LABEL_LENGTH // 2
    return f"{plain[: half - 1]}…{plain[-half:]}"
