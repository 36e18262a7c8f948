"""An in-process island for testing applications without Ray."""

import sys
import time
import warnings
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from contextvars import copy_context
from functools import partial
from typing import Any, Self

from paxos_ray.client.client import Client
from paxos_ray.client.encodable import PLACEHOLDER
from paxos_ray.client.tracing import active_api
from paxos_ray.core.government import Government
from paxos_ray.durable.island_actors import HostIsland, IslandActors
from paxos_ray.durable.workflows.replay.step_identity import target_of
from paxos_ray.handles.grants import Grant
from paxos_ray.handles.island_objects import check_quota_bytes
from paxos_ray.local.link import LocalLink
from paxos_ray.local.stand_ins import standing_in
from paxos_ray.machines.classes.results import unreported_errors
from paxos_ray.machines.values.checks import Duration, flag, milliseconds, text
from paxos_ray.retry import Deadline
from paxos_ray.testing.errors import UnheardError
from paxos_ray.testing.local.hosts import WatchedHosts
from paxos_ray.testing.local.plan import Kills, Plan
from paxos_ray.testing.local.server import LocalServer
from paxos_ray.wire.errors import OutcomeUnknown, shut_down_error
from paxos_ray.wire.events import IslandEvent
from paxos_ray.wire.settings import SESSION_MS, Limits

_PENDING_WRITES_TIMEOUT_S = 10.0  # how long to wait for writes that were in progress

StepName = str | Callable[..., Any]
"""The name of a step as in `Run.steps`, or its function."""


class LocalIsland(IslandActors):
    """An in-process test island, created by `island`.

    It has the same object methods, log methods and handles as an `Island`. Log time is frozen until
    you call `advance`. Use it as a context manager, or call `shutdown` when you are done.
    """

    def __init__(
        self,
        name: str,
        server: LocalServer,
        hosts: WatchedHosts | None = None,
        plan: Plan | None = None,
    ) -> None:
        self.name = name
        self._server = server
        self._hosts: WatchedHosts = hosts or WatchedHosts(
            server,
            lambda: self.another_client()._client,  # noqa: SLF001
            plan or Plan(),
        )
        self._client = Client(LocalLink(name, server, self._hosts))
        self._on_packed = self._hosts.plan.patches.note_packed
        self._client.on_send = self._hosts.plan.agent_variables.note
        server.clients.append(self._client)

    def __repr__(self) -> str:
        return f"LocalIsland({self.name!r})"

    def __reduce__(self) -> tuple[Any, ...]:
        return HostIsland, (self._client,)  # for durable actors that use it

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.shutdown()

    def another_client(self) -> LocalIsland:
        """Return a handle that acts as another client, like a separate process.

        The new client has its own session, and therefore its own locks.
        """
        return LocalIsland(self.name, self._server, self._hosts)

    def advance(self, ms: Duration, *, hanging: StepName | Iterable[StepName] = ()) -> None:
        """Advance log time and process everything that becomes due.

        Clients keep their sessions alive, and durable actors handle all due messages. Call
        `advance(0)` to wait for those messages without advancing time.

        Workflow steps take no log time, so this method waits for them to finish. Time does pass for
        steps that are waiting for other runs or are listed in `hanging`. It counts toward their
        `timeout_s` and, once they are cancelled, toward their `grace_s`.

        Args:
            ms: How far to advance, in milliseconds.
            hanging: One or more steps not to wait for, given by name or function.

        Raises:
            TimedOut: Steps or actors are still busy after a minute.
            InvalidArgument: An argument is invalid.

        Warns:
            UnheardError: A deployed object's timer method or hook raised an exception, or the first
                attempt at a message to an actor failed.
        """
        self._hosts.plan.agent_variables.note()
        settle = partial(self._hosts.settle, _step_names(hanging))
        _warn_of_errors(partial(self._server.advance, milliseconds("ms", ms), settle))

    @contextmanager
    def kill_at(self, *steps: StepName) -> Iterator[list[str]]:
        """Kill the host once at each matching step inside a `with` block.

        The host dies after the step takes effect but before its outcome is recorded, so the step
        runs again. Leaving the block calls `advance(0)`.

        Args:
            *steps: The step names or functions. By default, every step matches.

        Yields:
            A list to which the step's name is appended at each kill.

        Raises:
            AssertionError: One of the given steps did not run, or no step ran at all.
        """
        kills, plan = Kills(_step_names(steps)), self._hosts.plan
        before = plan.kills
        plan.kills = [kills, *before]
        try:
            yield kills.done
            self.advance(0)
        finally:
            plan.kills = before
        if (missed := sorted(kills.names - kills.seen)) or not kills.seen:
            raise AssertionError(
                f"no host was killed at {', '.join(missed) or 'any step'}. The steps that ended "
                f"in the block: {', '.join(sorted(kills.seen)) or 'none'}"
            )

    def kill_hosts(self) -> None:
        """Kill all durable actor hosts, as if their processes had crashed.

        New hosts load the actors from their stored state. The old hosts' locks and permits stay
        held until their sessions expire, after `session_ms` of log time.
        """
        self._hosts.kill()

    def kill_detached_steps(self) -> None:
        """Kill the processes of all detached steps, as if they had crashed.

        The steps run again with their checkpoints. On a test island, each process is a thread,
        which `kill_hosts` does not affect. A killed thread keeps running until its step checks
        `is_cancelled` or uses the island.
        """
        processes = self._hosts.processes
        for name in list(processes.clients):
            processes.end(name)

    def drain_detached_steps(self, notice_ms: Duration = 30_000) -> None:
        """Simulate Ray draining the nodes of all detached steps.

        Each step's context gets a `drain_deadline`. The step restarts the next time its checkpoint
        changes, or at the deadline.

        Args:
            notice_ms: Time until the deadline, in milliseconds of log time. Defaults to 30,000.

        Raises:
            InvalidArgument: `notice_ms` is invalid.
        """
        deadline_ms = self._server.now_ms + milliseconds("notice_ms", notice_ms)
        for process in list(self._hosts.processes.attempts.values()):
            process.drain(deadline_ms, has_room_elsewhere=True)

    def end_session(self) -> None:
        """Expire this client's session, as if its process had been silent for too long.

        Its locks and leases are released. As on a real island, the next write raises
        `OutcomeUnknown`, and later writes open a new session. A durable actor call just opens a new
        session. A lease that is kept alive lasts its length, and its holder is told immediately.

        Warns:
            UnheardError: A `session_ended` hook raised an exception.
        """
        session = self._client.session
        if session is not None:
            _warn_of_errors(partial(self._server.close_session, session.name))
            grants = session.grants.copy().values()
            if any(isinstance(grant, Grant) and grant.is_kept_alive for grant in grants):
                with suppress(OutcomeUnknown):  # in place of the next renewal
                    self._client.write(PLACEHOLDER).result()

    def lose_answer(self) -> None:
        """Apply the next write, but lose its response along with the session.

        That call raises `OutcomeUnknown`. Do not use this for durable actor calls, whose responses
        come from hosts.
        """
        self._server.loses_answer = True

    @contextmanager
    def without_quorum(self) -> Iterator[None]:
        """Simulate the loss of a majority inside a `with` block.

        Calls raise `NoQuorum`. As on a real island, writes stay pending and are applied exactly
        once afterward, at the latest by the time the `with` statement completes.
        """
        self._server.has_quorum = False
        try:
            yield
        finally:
            self._server.has_quorum = True
            deadline = Deadline(_PENDING_WRITES_TIMEOUT_S)
            while any(client.writing for client in self._server.clients):
                if deadline.expired:
                    break
                time.sleep(0.001)

    def government(self) -> Government:
        """Return the government, which has one citizen."""
        return self._server.government

    def events(self, *, timeout_s: Duration = 30.0) -> tuple[IslandEvent, ...]:
        """Return an empty tuple: a test island has no processes that fail or are replaced.

        Args:
            timeout_s: Ignored.
        """
        return ()

    def shutdown(self) -> None:
        """Shut down the island. Later calls from any client raise `IslandShutDown`.

        The last test island undoes the package's changes to asyncio, logging and imports as soon as
        none of its methods or steps are running.
        """
        if self._server.running:
            self._hosts.flush_failure_logs()
        self._server.running = False
        for client in self._server.clients:
            client.close(shut_down_error(self.name))
        self._server.end_watches()
        self._server.hold.release()
        self._server.lifetime.close()
        if active_api() is not None:
            from paxos_ray.durable.runtime.observability.spans import flush_spans

            flush_spans()


def _step_names(steps: StepName | Iterable[StepName]) -> frozenset[str]:
    if isinstance(steps, Iterable) and not isinstance(steps, str):
        return frozenset(name for each in steps for name in _step_names(each))
    return frozenset([target_of(steps).name if callable(steps) else text("a step's name", steps)])


def _warn_of_errors(work: Callable[[], None]) -> None:
    """Call `work` and turn exceptions from timer methods and hooks into warnings."""
    errors: list[str] = []
    with unreported_errors.set(errors):
        if sys.exception() is None:
            work()
        else:  # use a thread so that the current exception is not chained to a timer's
            with ThreadPoolExecutor(1) as thread:
                thread.submit(copy_context().run, work).result()
    for error in errors:
        warnings.warn(error, UnheardError, stacklevel=3)


def island(
    name: str = "test",
    *,
    session_ms: Duration = SESSION_MS,
    limits: Limits | None = None,
    reload: bool = False,
    replay: bool = True,
    quota_bytes: int | None = None,
) -> LocalIsland:
    """Create an empty in-process island for a test.

    The island does not need Ray and starts in milliseconds.

    Args:
        name: The island's name. Until the island shuts down, `paxos_ray.attach` and HTTP routers
            resolve this name to it. Defaults to `"test"`.
        session_ms: How long a session can go unused before it expires, in milliseconds of log time.
            Defaults to 60,000.
        limits: The memory limits, as in `paxos_ray.launch`. Defaults to `Limits()`.
        reload: Whether to reload each durable actor from its stored state for every turn, and each
            run after every wait that involves no step. Defaults to False.
        replay: Whether to replay every workflow run and fail it with `NotDeterministic` if the
            replay could differ. Defaults to True.
        quota_bytes: The state size quota, as in `paxos_ray.launch`. By default, there is none.

    Returns:
        The island. Use it as a context manager, or call its `shutdown` method.

    Raises:
        InvalidArgument: An argument is invalid.

    Example:
        ```python
        from paxos_ray import testing

        class Cart:
            def __init__(self):
                self.items = []

            def add(self, item):
                self.items.append(item)
                return len(self.items)

        with testing.island() as island:
            cart = island.actors("carts", Cart)["alice"]
            cart.add("tea")
            island.kill_hosts()
            print(cart.add("milk"))  # 2
        ```

    #### What the replay check allows

    Logging, imports and code under `if not context().is_replaying` may read the clock and use the
    network. Tracing, debuggers and UDP metrics may also use the network.

    #### Limitations of the replay check

    After a reload or a kill, a run is itself a replay, so the check can miss a difference in its
    output or result. Test each workflow without reloads and kills as well.

    The check sees only Python's own sockets in the workflow method's thread, so it misses drivers
    written in C, such as those for gRPC and PostgreSQL. The replay repeats an offending call before
    the check reports it.

    If a library generates its own timestamps or IDs in the method, the check compares only the
    steps, the message recipients and how the run ends. The replay runs in the same process, so it
    cannot detect that a method depends on files, the environment or set order.
    """
    session_ms = milliseconds("session_ms", session_ms, least=1)
    quota_bytes = check_quota_bytes(quota_bytes)
    plan = Plan(flag("reload", reload), flag("replay", replay))  # before the server takes a `Hold`
    local = LocalIsland(text("name", name), LocalServer(session_ms, limits or Limits()), plan=plan)
    if quota_bytes is not None:
        local.set_quota(quota_bytes)
    local._server.lifetime.enter_context(standing_in(local))  # noqa: SLF001
    return local
