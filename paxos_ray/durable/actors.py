"""`Actors`, the handle for a group of durable actors."""

from collections.abc import Callable, Collection, Coroutine, Iterable, Iterator, Mapping
from collections.abc import Set as AbstractSet
from concurrent.futures import Future, wait
from datetime import date
from functools import partial
from sys import maxsize
from typing import TYPE_CHECKING, Any, Final, Literal, cast, overload

from paxos_ray.client import blocking
from paxos_ray.client.client import Client
from paxos_ray.client.event_loop import shared_loop
from paxos_ray.client.live_iterator import limit_of
from paxos_ray.client.outages import timed_out
from paxos_ray.client.progress import display
from paxos_ray.client.steps import origin_of_task
from paxos_ray.durable.activity import HostActivity, RunningTurn
from paxos_ray.durable.calling.context_base import CallingContext, calling_step
from paxos_ray.durable.calling.descriptions import about
from paxos_ray.durable.calling.port import call_store, note_use
from paxos_ray.durable.calling.waiters import Blocking, Waiter, awaiting, finish
from paxos_ray.durable.data.deployment_fields import Layouts
from paxos_ray.durable.data.protocol import (
    CANCEL_TURN,
    DELETE,
    DROP_MESSAGE,
    FOR_ERASURE,
    FORCE_DELETE,
    ActorName,
)
from paxos_ray.durable.handles import ActorHandle, ActorMethod
from paxos_ray.durable.inspection import ActorInspection, inspection_of
from paxos_ray.durable.limits import check_name
from paxos_ray.durable.status import ActorsStatus, status_of
from paxos_ray.handles.idempotency import method_keys
from paxos_ray.handles.messages import TIMEOUT_S, Messages
from paxos_ray.machines.actors.calls import Store, change_of, query_of
from paxos_ray.machines.actors.schema.answers import Summary, hosts_in, start_error_in
from paxos_ray.machines.actors.schema.erasure_rows import ErasureCursor, ErasureProgress
from paxos_ray.machines.actors.schema.keys import SLOTS, ActorKey, bounds_of, decode_key, encode_key
from paxos_ray.machines.actors.schema.limit_rows import MAX_RUNS
from paxos_ray.machines.actors.schema.rows import DeadMail, Plain, parser_of, plain_row
from paxos_ray.machines.actors.schema.run_rows import FINAL, STATES, RunState
from paxos_ray.machines.actors.schema.step_rows import ERASED, AttemptRecord
from paxos_ray.machines.context import Context, current_context
from paxos_ray.machines.errors import CircularCall, InvalidClass, WrongRunState, island_held
from paxos_ray.machines.level import Feature
from paxos_ray.machines.values.checks import Duration, flag, integer, native, seconds, text
from paxos_ray.machines.values.paged_snapshot import Fields
from paxos_ray.retry import Backoff, Deadline
from paxos_ray.system.logs import log
from paxos_ray.wire.errors import InvalidArgument, Superseded, TimedOut
from paxos_ray.wire.requests import ReportActivity

if TYPE_CHECKING:
    from paxos_ray.durable.creation import Create
    from paxos_ray.durable.workflows.moves import RunMove
    from paxos_ray.durable.workflows.reports import RunStatus
    from paxos_ray.durable.workflows.run import Run


PAGE_KEYS = 1_000
"""The default number of keys in a page."""

HOSTS_TIMEOUT_S = 120.0
"""The default timeout for new hosts to start."""

_HOST_ANSWER_S = 2.0
_FIRST_POLL_INTERVAL_S = 0.002
_POLL_INTERVAL_S = 0.02
_REMINDER_INTERVAL_S = 2.0
_WARN_AFTER_S = 10.0
_WAITING_WARNING = (
    "waiting for the old hosts of %r to finish their methods and steps (%d left). Each may take up "
    "to drain_s, by default ten minutes. To find those that hang, see activity() and "
    "runs('running')%s"
)
_DETACHED_HINT = ". A deployment does not wait for a step with step.options(detached=True)"


_FENCE_TIMEOUT_S: Final = 10.0
_FENCE_POLL_INTERVAL_S: Final = 0.02


class Actors[T](Messages):
    """A handle for a group of durable actors of class `T`.

    Get one from `Island.actors`. `carts[key]` returns the handle for a single actor, where the key
    is a string, an integer or a UUID. The actor is created on its first call, or by `create`.
    `key in carts`, `len(carts)` and iteration operate on the keys of existing actors.

    You can pass this handle to tasks and actors. `island.retire(name)` deletes every actor in the
    group.

    Example:
        ```python
        class Cart:
            def __init__(self):
                self.items = []

            def add(self, item):
                self.items.append(item)

        carts = island.actors("carts", Cart)
        carts["ann"].add("rope")
        carts["bob"].add("sail")
        print(list(carts))  # ['ann', 'bob']
        carts.delete("bob")
        print("bob" in carts)  # False
        ```

    #### Dead messages

    If a method sends a message to a retired group, the message immediately becomes a dead letter in
    `island.messages`. A message also becomes a dead letter immediately if its method raises
    `TooLarge` or `DoNotRetry`, even if the exception came from a call to another actor. Dead
    messages from periodic timers are discarded once the group has 10,000 dead messages or reaches
    half of its limits. When many messages fail the same way, a host logs one of them every ten
    seconds.

    #### Backpressure

    To let a full group drain, a method that is handling a message may fill a group to twice its
    limits, or fill its own group with 20,000 small messages. It can always forward one message to a
    group that is no fuller than its own. If another group has no capacity, the whole method is
    retried until it does, even beyond `attempts`.

    #### Thread exhaustion

    If methods occupy all of a host's threads and none finishes for 10 seconds, any additional calls
    they make to that host raise `TurnCancelled`.
    """

    _kind = "actors"

    def __init__(self, client: Client, name: str) -> None:
        super().__init__(client, name)
        self.name = name
        """The name of the group."""

    def __repr__(self) -> str:
        return f"Actors({self.name!r} of island {self._client.island!r})"

    def __reduce__(self) -> tuple[Any, ...]:
        return Actors, (self._client, self.name)

    def __getitem__(self, key: ActorKey) -> ActorHandle[T]:
        return ActorHandle(self._client, self.name, encode_key(key))

    def __contains__(self, key: ActorKey) -> bool:
        encoded = encode_key(key)
        return bool(self._ask(Store.count, encoded, encoded + "\0"))

    def __len__(self) -> int:
        return self.count()

    def __bool__(self) -> bool:
        return True

    def __iter__(self) -> Iterator[ActorKey]:
        return self.scan()

    @property
    def create(self) -> Create[T]:
        """Create an actor with its own constructor arguments, and return its handle.

        `create(key, *args, get_if_exists=False, **kwargs)` runs `__init__(*args, **kwargs)` as the
        actor's first turn. The group's `args` and `kwargs` are not used. If the constructor raises
        an exception, no actor is created. If the actor exists, the call raises `ActorExists`, or
        returns the handle if `get_if_exists` is true. It does not wait for the actor's open run.

        Like a method, `create` has `remote`, `submit`, `send` and `options`, and takes `timeout_s`
        unless the constructor has such a parameter.

        Example:
            ```python
            class Tally:
                def __init__(self, stride):
                    self.stride = stride
                    self.total = 0

                def add(self):
                    self.total += self.stride
                    return self.total

            tallies = island.actors("tallies", Tally, auto_create=False)
            print(tallies.create("ann", 2).add())  # 2
            ```

        #### Retries and deletion

        A retry with the same `idempotency_key` returns the handle and runs nothing, even if the
        actor was deleted in between. A workflow step gets such a key automatically.

        The arguments are not kept. After an actor is deleted, whether explicitly or for being idle,
        create it again. Otherwise its next call uses the group's `args`, if `auto_create` is on.

        #### In methods and workflows

        `create.send(key, …)` is part of the method's commit, and later messages and calls follow
        it. If the constructor fails, calls raise `UnknownActor` while the message awaits its retry.
        If the actor exists, the message becomes a dead letter unless `get_if_exists` is true. A
        workflow can also use `await step(tallies.create, key, …)`.

        #### Messages that arrive first

        With `auto_create=False`, a message or start for a missing actor fails with `UnknownActor`
        and is retried until its `attempts` run out. A creation overtakes it, and it then proceeds.
        """
        from paxos_ray.durable.creation import Create

        context = current_context.get()
        if type(context) is Context and context.level < Feature.CREATED_ACTORS:
            # An old log is being replayed, and this entry must fail as it did originally.
            raise AttributeError("'Actors' object has no attribute 'create'")
        return Create(self._client, self.name)

    async def create_async(
        self, key: ActorKey, /, *args: Any, get_if_exists: bool = False, **kwargs: Any
    ) -> ActorHandle[T]:
        """Create an actor with its own constructor arguments, and return its handle.

        This is the async version of `create`. Limit the wait with `asyncio.timeout`. For an
        idempotency key, await `create.options(idempotency_key=…).remote(key, …)` instead.

        Args:
            key: The actor's key.
            *args: Positional arguments for the constructor.
            get_if_exists: Whether to return the handle if the actor exists. Defaults to False.
            **kwargs: Keyword arguments for the constructor.

        Raises:
            ActorExists: The actor exists, and `get_if_exists` is False.
            InvalidArguments: The constructor does not accept the arguments.
        """
        return await (await self.create.submit(key, *args, get_if_exists=get_if_exists, **kwargs))

    def methods(self) -> dict[str, Literal["method", "query", "workflow"]]:
        """List the public methods of the deployed class.

        Returns:
            A mapping from each method's name to its kind.
        """
        described = about(self._client, self.name, fresh=True)
        workflows = described.get("workflows") or ()
        return {
            name: "query" if is_query else "workflow" if name in workflows else "method"
            for name, is_query in described["methods"].items()
        }

    def count(self, prefix: str | None = None) -> int:
        """Return the number of actors.

        Args:
            prefix: Count only actors whose key is a string with this prefix.
        """
        return self._ask(Store.count, *bounds_of(prefix))

    def keys(
        self,
        prefix: str | None = None,
        *,
        after: ActorKey | None = None,
        limit: int = PAGE_KEYS,
        timeout_s: Duration = TIMEOUT_S,
    ) -> list[ActorKey]:
        """Return one page of actor keys.

        Keys are sorted, with integers first, then strings, then UUIDs.

        Args:
            prefix: Return only string keys with this prefix.
            after: Start after this key. By default, starts at the beginning.
            limit: Maximum number of keys to return. Defaults to 1,000.
            timeout_s: Maximum time to wait, in seconds. Defaults to 120.
        """
        start, end = bounds_of(prefix)
        if after is not None:
            start = max(start, encode_key(after) + "\0")
        keys = self._read(
            query_of(self._object, Store.keys, start, end, integer("limit", limit, 1)), timeout_s
        )
        return list(map(decode_key, keys))

    def scan(self, prefix: str | None = None) -> Iterator[ActorKey]:
        """Iterate over all actor keys, fetching them one page at a time.

        Args:
            prefix: Yield only string keys with this prefix.
        """
        page = self.keys(prefix)
        while page:
            yield from page
            if len(page) != PAGE_KEYS:
                return
            page = self.keys(prefix, after=page[-1])

    def delete(
        self, key: ActorKey, *, force: bool = False, timeout_s: Duration | None = None
    ) -> None:
        """Delete an actor and its timers once its pending calls finish.

        Deletion runs none of the actor's code. A later call or message creates a new actor. The
        actor's runs, dead messages and idempotency key results are kept. To remove those too, use
        `erase`.

        Args:
            key: The actor's key.
            force: Delete without waiting for pending calls. Running and queued calls raise
                `TurnCancelled`, and messages are dropped, except for delayed messages that are not
                due yet. Defaults to False.
            timeout_s: Maximum time to wait, in seconds. By default, waits forever.
        """
        self._ask_host(key, FORCE_DELETE if flag("force", force) else DELETE, timeout_s)

    def erase(self, key: ActorKey, *, timeout_s: Duration | None = None) -> bool:
        """Remove an actor and all of its data.

        This removes the actor's state, collections, timers, runs and messages, and the results
        stored under its idempotency keys. It stops the actor's work in the same way as `delete`
        with `force`. Any new call, message, start or signal creates a new actor, so first stop
        everything that uses this one.

        Other actors' runs are not affected, even if they are this actor's children. Erasure also
        works while the island is held or full. The guide to erasing explains where copies of the
        data remain.

        Args:
            key: The actor's key.
            timeout_s: Maximum time to wait, in seconds. By default, waits forever.

        Returns:
            Whether there was any data to remove.

        Raises:
            TimedOut: The erasure did not finish in time. Call `erase` again.
            CircularCall: The caller is one of the actor's own methods or steps.

        #### Repeated calls

        Repeating an earlier call, message, start or signal has no effect and raises `ActorErased`,
        even if the erasure cancelled the original call. If the original failed, it did not consume
        its idempotency key, so a repeat counts as new.

        #### Steps that keep running

        A step that keeps running cannot store any more data: its writes raise `ActorErased`. It can
        still release locks and permits and return queue items. This method waits up to ten seconds
        for detached steps to learn of the erasure.

        #### Large actors

        Erasing a large actor takes many log entries. If the call is interrupted, call `erase`
        again.
        """
        encoded = encode_key(key)
        deadline = Deadline(limit_of(timeout_s))
        self._refuse_own_erasure(ActorName(self.name, encoded))
        found = self._read(query_of(self.name, Store.inspect, encoded), TIMEOUT_S)
        has_work = bool(found["messages"] or found["run"])
        has_existed = found["state"] is not None or has_work
        has_host = bool(found["host"])
        had_processes = has_host and bool(self._detached_attempts(encoded))
        has_existed |= self._erase_once(key, has_host, deadline)
        if had_processes or (has_host and self._detached_attempts(encoded)):
            self._wait_until_fenced(encoded, deadline)
            self._erase_once(key, has_host, deadline)  # the steps may have written more data
        return has_existed

    def _detached_attempts(self, encoded_key: str) -> list[AttemptRecord]:
        attempts = self._read(query_of(self.name, Store.attempts, [encoded_key]), TIMEOUT_S)
        return [parser_of(AttemptRecord)(record) for _, record in attempts]

    def _wait_until_fenced(self, encoded_key: str, deadline: Deadline) -> None:
        """Wait for an actor's detached steps to confirm its erasure.

        The wait is bounded because a process that is dead or runs an earlier release never
        confirms.
        """
        patience = Deadline(_FENCE_TIMEOUT_S)
        while any(record.shortage == ERASED for record in self._detached_attempts(encoded_key)):
            if patience.expired:
                return
            if deadline.expired:
                raise TimedOut("a detached step has not confirmed the erasure: call erase again")
            blocking.sleep(_FENCE_POLL_INTERVAL_S)

    def _erase_once(self, key: ActorKey, has_host: bool, deadline: Deadline) -> bool:
        """Remove all of an actor's current data and return whether the store removed any rows."""
        encoded = encode_key(key)
        has_existed = False
        if has_host:  # otherwise the store would have to interrupt the slot's other actors
            self._ask_host(key, FORCE_DELETE, deadline.timeout_s(), FOR_ERASURE)
        cursor: Plain[ErasureCursor] | None = plain_row(ErasureCursor(was_deleted=has_host))
        while cursor is not None:
            change = change_of(self.name, Store.erase, encoded, cursor)
            answer = call_store(self._client, change, deadline.timeout_s())
            erased, cursor = parser_of(ErasureProgress)(answer)
            has_existed |= erased > 0
        return has_existed

    def _refuse_own_erasure(self, actor: ActorName) -> None:
        context = current_context.get()
        if isinstance(context, CallingContext):
            is_own = context._is_of(self._client.island_id, actor)
        else:
            is_own = (origin := origin_of_task()) is not None and origin.actor == actor
        if is_own:
            raise CircularCall(
                "an actor cannot erase itself, because that would stop the calling code. Send a "
                "message to another actor whose method calls erase"
            )

    def cancel(self, key: ActorKey, *, timeout_s: Duration | None = None) -> bool:
        """Cancel the method that an actor is running or is about to run.

        The method's changes are discarded. Its call raises `TurnCancelled`, or its message becomes
        a dead letter. A coroutine receives `CancelledError`. A thread cannot be stopped, so it
        keeps running and its outcome is ignored. To cancel a workflow, use `Run.cancel`.

        Args:
            key: The actor's key.
            timeout_s: Maximum time to wait, in seconds. By default, waits forever.

        Returns:
            Whether there was a method to cancel.

        Raises:
            TimedOut: The host did not respond in time.

        #### Abandoned threads

        Calls that the method already made are not cancelled. Its thread can still call other actors
        or take an item from a queue, so put a timeout on such waits.

        A host that accumulates 5,000 threads from cancelled turns exits and is replaced.
        """
        return self._ask_host(key, CANCEL_TURN, timeout_s)

    def drop_waiting(self, key: ActorKey, id: str, *, timeout_s: Duration | None = None) -> bool:
        """Delete a message that is queued for an actor.

        A delayed message cannot be deleted until its delay has elapsed.

        Args:
            key: The actor's key.
            id: The message ID, as shown by `inspect`.
            timeout_s: Maximum time to wait, in seconds. By default, waits forever.

        Returns:
            True if the message was deleted, or False if it is no longer queued.

        Raises:
            TimedOut: The host did not respond in time.
        """
        return self._ask_host(key, DROP_MESSAGE, timeout_s, text("id", id))

    def inspect(self, key: ActorKey) -> ActorInspection | None:
        """Look at an actor's stored state without running any of its code.

        This does not create the actor, and it needs neither the actor's class nor a host.

        Args:
            key: The actor's key.

        Returns:
            The actor's stored attributes, timers, queued messages and running method, or None if it
            has none of these.
        """
        found = self._ask(Store.inspect, encode_key(key))
        running = running_turn(self._client, found["host"], key)
        has_work = found["timers"] or found["messages"] or running
        if found["state"] is None and not has_work:
            return None
        deployment = cast(Layouts, self._ask(Store.deployment, ["class", "layouts"]))
        return inspection_of(key, found, deployment, running)

    def inspect_items(
        self,
        key: ActorKey,
        collection: str,
        *,
        after: ActorKey | None = None,
        limit: int = 100,
        reverse: bool = False,
    ) -> dict[Any, Any]:
        """Return one page of an actor's `DurableList` or `DurableDict`.

        Values are represented as in `inspect`. If the actor changes during the read, they may come
        from different turns.

        Args:
            key: The actor's key.
            collection: The collection's name, as shown in `ActorInspection.collections`.
            after: Start after this index or key.
            limit: Maximum number of items to return. Defaults to 100.
            reverse: Read backward from the end. Defaults to False.

        Returns:
            A mapping from index or key to item.

        Raises:
            InvalidArgument: An argument is invalid, or the collection does not exist.
        """
        from paxos_ray.durable.collections.stored_items import read_items

        limit = integer("limit", limit, 1)
        reverse = flag("reverse", reverse)
        collection = text("collection", collection)
        return read_items(self._client, self._ask, key, collection, after, limit, reverse)

    @overload
    def run(self, key: ActorKey, id: str) -> "Run[Any]": ...
    @overload
    def run[R](
        self, key: ActorKey, id: str, of: Callable[..., Coroutine[Any, Any, R]]
    ) -> "Run[R]": ...
    def run(self, key: ActorKey, id: str, of: object = None) -> "Run[Any]":
        """Return a handle for a run, without checking that the run exists.

        Args:
            key: The key of the actor that owns the run.
            id: The run ID.
            of: The workflow method, such as `Order.place`. Lets type checkers infer the result
                type.
        """
        from paxos_ray.durable.workflows.run import Run

        return Run(self._client, self.name, key, id)

    def runs(
        self,
        state: RunState | Iterable[RunState] | None = None,
        *,
        tenant: str | None = None,
        tags: Mapping[str, str] | None = None,
        key: ActorKey | None = None,
        method: str | None = None,
        since: date | str | None = None,
        until: date | str | None = None,
        id: str | None = None,
        ended_since: date | str | None = None,
        ended_until: date | str | None = None,
        after: "RunStatus | int | None" = None,
        limit: int = 100,
        timeout_s: Duration = TIMEOUT_S,
    ) -> "list[RunStatus]":
        """Return one page of the runs that match all the given filters, newest first.

        A time can be a datetime, a date, or a string such as "2026-01-31 15:00". Times without a
        time zone are local.

        Args:
            state: Match runs in this state, or in any of these states.
            tenant: Match runs that belong to this tenant.
            tags: Match runs that have all of these tags.
            key: Match runs of the actor with this key.
            method: Match runs of the method with this name.
            since: Match runs created at or after this time.
            until: Match runs created before this time.
            id: Match runs with this ID.
            ended_since: Match runs that ended at or after this time. An open run has no end time,
                and a retried run has only its latest one.
            ended_until: Match runs that ended before this time.
            after: Start after this run, given as its status or its `number`.
            limit: Maximum number of runs to return, up to 1,000. Defaults to 100.
            timeout_s: Maximum time to wait for each query, in seconds. Defaults to 120.

        Returns:
            The status of each matching run. A page that is not full is the last one.

        Raises:
            InvalidArgument: An argument is invalid.
            TimedOut: A query did not finish in time.

        #### Performance

        The ID and end time filters are checked against every run that matches the other filters. If
        there are many such runs, the search takes many short queries. The same is true if each
        filter matches many runs but few runs match them all.
        """
        filters = state, tenant, tags, key, method, since, until, id, ended_since, ended_until
        return finish(self._runs(Blocking(self._client), filters, after, limit, timeout_s))

    async def runs_async(
        self,
        state: RunState | Iterable[RunState] | None = None,
        *,
        tenant: str | None = None,
        tags: Mapping[str, str] | None = None,
        key: ActorKey | None = None,
        method: str | None = None,
        since: date | str | None = None,
        until: date | str | None = None,
        id: str | None = None,
        ended_since: date | str | None = None,
        ended_until: date | str | None = None,
        after: "RunStatus | int | None" = None,
        limit: int = 100,
        timeout_s: Duration = TIMEOUT_S,
    ) -> "list[RunStatus]":
        """Async version of `runs`."""
        filters = state, tenant, tags, key, method, since, until, id, ended_since, ended_until
        return await self._runs(awaiting(self._client), filters, after, limit, timeout_s)

    async def _runs(
        self, waiter: Waiter, filters: Fields, after: object, limit: int, timeout_s: Duration
    ) -> "list[RunStatus]":
        from paxos_ray.durable.workflows.client import search

        wanted = search.checked_filter(*filters)
        before = maxsize
        if after is not None:
            before = integer("after", getattr(after, "number", after), 1)
        ask = waiter.reader(self.name, timeout_s)
        page = await search.read_page(ask, wanted, before, integer("limit", limit, 1))
        return page.runs

    def move_runs(
        self,
        runs: "Run[Any] | int",
        *,
        timeout_s: Duration | None = None,
        progress: bool | None = None,
    ) -> "RunMove":
        """Move one run, or all runs of one version, to the current code.

        A run that is incompatible with the current code is left unchanged and listed in the result.
        So is a failed pinned run, which you should retry or delete. A moved run is pinned again if
        its method is pinned in the current code.

        Args:
            runs: The run to move, or a version number.
            timeout_s: Maximum time to wait, in seconds. By default, waits until every run has been
                tried.
            progress: Whether to display progress, as in `scale`.

        Returns:
            The number of runs that moved, and the runs that did not.

        Raises:
            TimedOut: The move did not finish in time.
            InvalidArgument: `runs` is not one of this group's runs or versions.
            UnknownRun: The run does not exist.
            IslandHeld: The island is held.
            WrongRunState: The run has completed or was cancelled.

        #### The compatibility check

        The run's host checks compatibility by replaying the run on a migrated copy of the actor.
        Any calls or external side effects that a migration makes really happen, even if the run
        does not move.

        The new code must also be able to load the checkpoints, results and signals that a pinned
        run has not used yet.

        #### Running steps

        No step is repeated. A run therefore starts no new steps until its running steps finish, and
        it does not move if they take longer than `drain_s`. The move does not wait for handle
        calls, or for detached steps, which finish their attempt on the old code. While either is in
        progress, a pinned run does not move if the fields of any class have changed.
        """
        from paxos_ray.durable.workflows.run import Run

        deadline = Deadline(limit_of(timeout_s))
        if isinstance(runs, Run) and runs != self.run(runs.key, runs.id):
            raise InvalidArgument(f"{runs!r} is not a run of {self!r}")
        if not isinstance(runs, Run) and type(native(runs)) is not int:
            raise InvalidArgument(f"pass one Run or a version number, not {runs!r}")
        version = None if isinstance(runs, Run) else integer("a version", runs, 1)
        current = self.status().version
        if version is not None and version > current:
            raise InvalidArgument(
                f"{self.name!r} has no version {version}: the current version is {current}"
            )
        self.await_hosts(serves_current_code, None, deadline, progress)
        chosen: Iterable[RunStatus] = ()
        if isinstance(runs, Run):
            if (status := runs.status()).state in FINAL:
                raise WrongRunState(f"{runs!r} cannot be moved: it is {status.state}")
            chosen = [] if status.version in (None, current) else [status]
        elif version != current:
            pages = self._run_pages([state for state in STATES if state not in FINAL], PAGE_KEYS)
            chosen = (run for page in pages for run in page if run.version == version)
        from paxos_ray.durable.workflows.moves import move

        with display(f"runs of {self.name!r}", progress) as show:
            return move(Blocking(self._client), self.name, chosen, deadline, show)

    def _run_pages(self, states: Collection[RunState], size: int) -> Iterator[list[RunStatus]]:
        """Yield the runs in these states, page by page.

        Runs keep their numbers, so one that moves between the states meanwhile is not missed.
        """
        last = None
        while page := self.runs(states, after=last, limit=size):
            yield page
            last = page[-1]

    def status(self, *, timeout_s: Duration = TIMEOUT_S) -> ActorsStatus:
        """Return the group's status, including actor and message counts and its hosts.

        Args:
            timeout_s: Maximum time to wait, in seconds. Defaults to 120.
        """
        return status_of(self.name, self._read(query_of(self._object, Store.summary), timeout_s))

    def activity(self, *, timeout_s: Duration = 10.0) -> dict[str, HostActivity]:
        """Return each host's running turns and method statistics.

        Args:
            timeout_s: Maximum time to wait, in seconds. Defaults to 10.

        Returns:
            A mapping from host ID to activity. Hosts that do not respond in time are omitted.
        """
        deadline = Deadline(seconds("timeout_s", timeout_s))
        summary = self._read(query_of(self._object, Store.summary), timeout_s)
        started = [host.id for host in hosts_in(summary) if host.node]
        return ask_activity(self._client, started, None, deadline.timeout_s())

    def scale(
        self, hosts: int, *, timeout_s: Duration | None = None, progress: bool | None = None
    ) -> None:
        """Set the number of hosts and wait until they are serving.

        No calls are lost during scaling.

        Args:
            hosts: The new number of hosts, from 1 to 128.
            timeout_s: Maximum time to wait, in seconds. The default is two minutes, counted from
                when the hosts last waited for long-running turns.
            progress: Whether to display progress, as in `Island.scale`.

        Raises:
            TimedOut: The hosts were not ready in time. Scaling continues.
            Superseded: Another call set a different number of hosts.
            InvalidArgument: An argument is invalid.
            IslandHeld: The island is held.
            InvalidClass: A host cannot start.
        """
        hosts = check_hosts(hosts)
        limit_s = HOSTS_TIMEOUT_S if timeout_s is None else seconds("timeout_s", timeout_s)
        self._write(Store.scale, hosts)

        def is_done(summary: Summary) -> bool:
            if summary["wanted"] != hosts:
                raise Superseded(
                    f"{self.name!r} was scaled to {summary['wanted']} hosts by another call"
                )
            return summary["settled"]

        self.await_hosts(is_done, None, Deadline(limit_s), progress, awaits_turns=timeout_s is None)

    def stop_admission(self, limit: str = "max_runs") -> None:
        """Stop new runs, or new attempts under a limit, from starting.

        New work is still accepted, but it waits until `resume_admission` is called, even across
        deployments and restarts. Runs that have already started continue. To let them finish, the
        runs that they wait for also proceed (see `IslandActors.actors`).

        Args:
            limit: The name of the limit to stop. The default, `"max_runs"`, stops new runs, even if
                the group does not set `max_runs`.

        Raises:
            InvalidArgument: The group has no such limit.
        """
        self._set_admission(limit, is_stopped=True)

    def resume_admission(self, limit: str = "max_runs") -> None:
        """Let work that was stopped by `stop_admission` start again.

        Args:
            limit: The name of the limit to resume. Defaults to `"max_runs"`.

        Raises:
            InvalidArgument: The group has no such limit.
        """
        self._set_admission(limit, is_stopped=False)

    def _set_admission(self, limit: str, is_stopped: bool) -> None:
        name = MAX_RUNS if text("limit", limit) == "max_runs" else check_name(limit)
        if (known := self._write(Store.stop_admission, name, is_stopped)) is not None:
            others = ", ".join(map(repr, ["max_runs", *known]))
            raise InvalidArgument(
                f"{self.name!r} has no limit {name!r}. Available limits: {others}"
            )

    def await_hosts(
        self,
        is_done: Callable[[Summary], bool],
        version: int | None,
        deadline: Deadline,
        progress: bool | None,
        awaits_turns: bool = False,
        untried: AbstractSet[str] = frozenset(),
    ) -> Summary:
        """Wait until the store's summary satisfies `is_done`, then return it (internal).

        With `awaits_turns`, the deadline is extended while hosts are waiting for turns. Raises
        `TimedOut` or `IslandHeld`, or `InvalidClass` if a host of `version` (default: the current
        version) cannot start. A stored error counts only after one of the `untried` hosts has gone.
        """
        if version is None:
            note_use(self._client, self.name)
        delays = Backoff(_FIRST_POLL_INTERVAL_S, _POLL_INTERVAL_S)
        next_reminder = Deadline(0)
        next_check = Deadline(1)
        turns = steps = 0  # work that departing hosts are waiting for
        warning: Deadline | None = Deadline(_WARN_AFTER_S)
        with display(f"hosts of {self.name!r}", progress) as show:
            while True:
                summary = self._ask(Store.summary)
                if not untried or untried - {host.id for host in hosts_in(summary)}:
                    self._check_start(summary, version)
                if is_done(summary):
                    return summary
                if next_reminder.expired:  # the coordinator may not know of the change yet
                    self._client.link.hosts.supervise()
                    next_reminder = Deadline(_REMINDER_INTERVAL_S)
                hosts = status_of(self.name, summary).hosts
                ready = sum(host.pid is not None and not host.outdated for host in hosts)
                is_late = deadline.expired
                if is_late or next_check.expired:
                    turns, steps = self._count_awaited_work(summary)
                    next_check = Deadline(1)
                state = f"{ready} of {summary['wanted']} are ready"
                running = turns + steps
                hint = _DETACHED_HINT if steps else ""
                if running:
                    work = "methods and steps" if steps else "turns"
                    show(f"{state}, and {running:,} {work} are still running on other hosts")
                    if warning is not None and warning.expired:
                        log.warning(_WAITING_WARNING, self.name, running, hint)
                        warning = None
                    if awaits_turns:
                        deadline = Deadline(HOSTS_TIMEOUT_S)
                else:
                    show(state)
                if is_late and deadline.expired:
                    raise self._hosts_timed_out(state, running, hint)
                blocking.sleep(delays.next_s())

    def _count_awaited_work(self, summary: Summary) -> tuple[int, int]:
        """Count the turns and steps running on hosts that have slots to hand over."""
        owners = [host.id for host in hosts_in(summary) if host.slots]
        activities = ask_activity(self._client, owners, None, _HOST_ANSWER_S).values()
        leaving = [host for host in activities if host.is_leaving]
        steps = sum(host.steps - host.detached_steps for host in leaving)
        return sum(host.running for host in leaving), steps

    def _hosts_timed_out(self, state: str, running: int, hint: str) -> TimedOut:
        if running:
            return TimedOut(
                f"the hosts of {self.name!r} will change when their running turns and steps "
                f"finish or reach drain_s. See activity(), and cancel any that hang{hint}"
            )
        return timed_out(
            f"the hosts of {self.name!r} are still starting: {state}. Check that the cluster has "
            "the free resources and labels that their ray_options require. Increase timeout_s if "
            "Ray is still installing their runtime_env or their modules are slow to import"
        )

    def _check_start(self, summary: Summary, version: int | None) -> None:
        """Raise `IslandHeld` or `InvalidClass` if no host of this version can start."""
        if summary.get("held"):
            raise island_held()
        failed = start_error_in(summary)
        # After a rollback, the previous code's error can overwrite this version's error.
        is_rolled_back = version is not None and summary["version"] < version
        if failed and (is_rolled_back or failed.version == (version or summary["version"])):
            why = failed.error
            if failed.version != summary["version"] and not summary.get("is_refused"):
                why += ("\n" if "\n" in why else ". ") + "The previous version keeps running"
            raise InvalidClass(f"a host of {self.name!r} cannot start: {why}")

    def _ask_host(self, key: ActorKey, method: str, timeout_s: Duration | None, *args: str) -> bool:
        limit_s = limit_of(timeout_s)
        call = ActorMethod(self._client, self.name, encode_key(key), method)
        if method in (DELETE, FORCE_DELETE):  # the caller may run again, and rebuild the actor
            target = call._target  # noqa: SLF001 - same package
            if (step := calling_step()) is not None:
                step._note_deletion((call, (), {}))  # noqa: SLF001 - see `CallingStep`
            elif (keys := method_keys(self._client)) is not None and FOR_ERASURE in args:
                keys.note_erasure(target)
            elif keys is not None:
                call = call.keyed(keys.key_for(target, method, ()))
        return bool(call.remote(*args).result(limit_s))

    def _describe(self, target: str, content: Any) -> tuple[Any, Any, dict[str, Any]]:
        first, second = self._unpack(DeadMail._make(content).payload)
        packed: Any = second
        if not isinstance(packed, bytes):
            return decode_key(target), first, second
        values, _ = self._unpack(packed)  # a signal consists of a name and a pickled value
        return decode_key(target), (first, *(values or ())), {}


def serves_current_code(summary: Summary) -> bool:
    """Return whether some hosts own slots and all of those run the group's current code."""
    return {host.version for host in hosts_in(summary) if host.slots} == {summary["version"]}


def ask_activity(
    client: Client, hosts: list[str], key: str | None, limit_s: float | None
) -> dict[str, HostActivity]:
    """Return the activity of the hosts that respond in time, for one encoded `key` or all."""

    def on_answer(answer: Future[Any], fields: Any, _error: Exception | None) -> None:
        answer.set_result(fields)

    answers = {host: Future[Any]() for host in hosts}
    for host, answer in answers.items():
        ask, done = partial(client.link.hosts.ask, host), partial(on_answer, answer)
        shared_loop().call_soon_threadsafe(ReportActivity(key=key).send, ask, done)
    wait(answers.values(), limit_s)
    results = {host: answer.result() for host, answer in answers.items() if answer.done()}
    return {host: HostActivity.parse(fields) for host, fields in results.items() if fields}


def running_turn(client: Client, host: str, key: ActorKey) -> RunningTurn | None:
    """Return the actor's running turn, or None if there is no turn, host or response."""
    hosts = [host] if host else []
    activity = ask_activity(client, hosts, encode_key(key), _HOST_ANSWER_S).get(host)
    if activity is None or not activity.turns:
        return None
    return activity.turns[0]


def check_hosts(hosts: object) -> int:
    """Validate and return a host count. Raises `InvalidArgument`."""
    count = integer("hosts", hosts, 1)
    if count > SLOTS:
        raise InvalidArgument(f"hosts must be at most {SLOTS}, not {count}")
    return count
