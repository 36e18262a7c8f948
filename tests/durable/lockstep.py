"""A caller, a host and a store that take turns in one thread, so that each run is the same.

They are the real ones. Only their scheduling is replaced: the clocks, the threads, the waits and
the transport. That cannot be undone, so it needs a process of its own.
"""

import asyncio
import gc
import os
import random
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import Context
from functools import partial
from typing import Any

from paxos_ray.client import event_loop
from paxos_ray.durable.data.protocol import Done
from paxos_ray.durable.runtime import workers
from paxos_ray.durable.runtime.service import HostService
from paxos_ray.durable.workflows.processes import Process
from paxos_ray.local.link import LocalProcess
from paxos_ray.machines.actors.schema.answers import hosts_in
from paxos_ray.machines.operations import REGISTRY
from paxos_ray.machines.replica.event_buffer import FoundEvents
from paxos_ray.procession.wakeup import Wakeup
from paxos_ray.retry import spawn
from paxos_ray.system import real_time
from paxos_ray.testing import LocalIsland
from paxos_ray.testing.local.hosts import WatchedHosts
from paxos_ray.testing.local.plan import Plan
from paxos_ray.testing.local.server import CITIZEN, LocalServer
from paxos_ray.wire.codec import unseal
from paxos_ray.wire.fields import from_fields
from paxos_ray.wire.settings import SESSION_MS, Limits

TICK_NS = 1_000_000
LONGEST_WAIT_S = 10.0

ENDLESS_THREADS = {"paxos_ray runs"}
"""The names of threads that are left out. Each other one runs to its end, so it must not block."""


class Party(asyncio.SelectorEventLoop):
    """The event loop of what would be a process, with its threads that have yet to run."""

    def __init__(self, name: str) -> None:
        super().__init__()
        self.name = name
        self.has_callbacks = False
        self.threads: deque[threading.Thread] = deque()

    def call_soon(self, *args: Any, **kwargs: Any) -> Any:
        self.has_callbacks = True
        return super().call_soon(*args, **kwargs)

    call_soon_threadsafe = call_soon

    def work(self) -> None:
        """Run the timers that are due and all callbacks, and then each thread to its end."""
        self.has_callbacks = True
        while self.has_callbacks:
            self.has_callbacks = False
            self.stop()  # after one round
            self.run_forever()
        while self.threads:
            Context().run(self.threads.popleft().run)


class Lockstep:
    """Creating it changes this process. The program is the caller, and uses `island`. Whenever it
    waits, the parties work. Time passes only if none of them can."""

    def __init__(self) -> None:
        self._parties = [Party("caller"), Party("host"), Party("store")]
        self.caller, self.host, self.store = self._parties
        self.acting: Party | None = self.caller
        """The party whose code runs; None for work that a real island would not do."""
        self._now_ns = 10**12
        self._watches: list[_Watch] = []
        self._replace_scheduling()
        self._server = LocalServer(SESSION_MS, Limits())
        self.island = LocalIsland("lockstep", self._server, _Hosts(self, self._server))
        self.island.counter("first").increment()  # the answer tells the client the feature level

    @contextmanager
    def acting_as(self, party: Party | None) -> Iterator[None]:
        """A context in which the package sees the event loop of this party."""
        before, self.acting = self.acting, party
        event_loop._shared[:] = [party]
        try:
            yield
        finally:
            self.acting = before
            event_loop._shared[:] = [before]

    def settle(self) -> None:
        """Let the parties work until each waits for time to pass."""
        while True:
            for party in self._parties:
                with self.acting_as(party):
                    party.work()
            self._answer_watches()
            if not any(party.has_callbacks or party.threads for party in self._parties):
                return

    def ask(self, party: Party, serve: Callable[[Done], None], done: Done) -> None:
        """Send a request to a party. `serve` gets the function with which it responds."""
        party.call_soon(serve, partial(asyncio.get_running_loop().call_soon, done))

    def _replace_scheduling(self) -> None:
        replacements: list[tuple[object, str, object]] = [
            (time, "monotonic", lambda: self._now_ns / 1e9),
            (real_time, "monotonic", lambda: self._now_ns / 1e9),
            (time, "time", lambda: self._now_ns / 1e9),
            (time, "time_ns", lambda: self._now_ns),
            (time, "process_time", lambda: 0.0),
            (time, "sleep", lambda seconds: self._wait(lambda: False, seconds)),
            (os, "urandom", random.randbytes),
            (random, "_urandom", random.randbytes),  # for `secrets`
            (threading.Thread, "start", lambda thread: self._start(thread)),
            (threading.Event, "wait", lambda event, limit=None: self._wait(event.is_set, limit)),
            (workers, "IDLE_S", 0.0),  # so that a thread ends instead of waiting for more work
            (Wakeup, "wait", lambda wakeup, limit_s: self._wait(partial(is_set, wakeup), limit_s)),
            (LocalProcess, "ask", lambda _, *request: self._ask_store(*request)),
        ]
        is_set = partial(Wakeup.wait, timeout_s=0)
        for owner, name, replacement in replacements:
            assert hasattr(owner, name), f"{owner} has no {name} any more"
            setattr(owner, name, replacement)
        event_loop._shared[:] = [self.caller]
        random.seed(0)
        gc.disable()

    def _start(self, thread: threading.Thread) -> None:
        if thread.name not in ENDLESS_THREADS:
            self.acting.threads.append(thread)

    def _wait(self, is_over: Callable[[], bool], limit_s: float | None) -> bool:
        began = time.monotonic()
        has_settled = False
        while True:
            with self.acting_as(None):
                if is_over():
                    return True
            waited_s = time.monotonic() - began
            if limit_s is not None and waited_s >= limit_s:
                return False
            assert waited_s < LONGEST_WAIT_S, "the caller waits for something that does not come"
            if has_settled:
                self._now_ns += TICK_NS
            self.settle()
            has_settled = True

    def _ask_store(self, method: str, arguments: tuple[Any, ...], done: Done) -> None:
        def serve(respond: Done) -> None:
            if method == "watch":
                self._watches.append(_Watch(self._server, respond, *arguments))
            else:
                respond(getattr(self._server, method)(*arguments), None)

        self.ask(self.store, serve, done)

    def _answer_watches(self) -> None:
        with self.acting_as(None):
            due = [watch for watch in self._watches if watch.is_due()]
        for watch in due:
            self._watches.remove(watch)
            self.store.call_soon(watch.answer)


class _Watch:
    """A request for events, for which a thread of a citizen would wait."""

    def __init__(
        self, server: LocalServer, respond: Done, watcher: str, wants: bytes, limit_s: float
    ) -> None:
        self._look = partial(server.watch, watcher, wants, 0.0)
        self._respond = respond
        self._until = time.monotonic() + limit_s

    def is_due(self) -> bool:
        found = [from_fields(FoundEvents, fields) for fields in unseal(self._look())]
        return time.monotonic() >= self._until or any(each.events for each in found)

    def answer(self) -> None:
        self._respond(self._look(), None)


class _Hosts(WatchedHosts):
    """Plain `HostService`s, without the checks that a test island adds."""

    def __init__(self, lockstep: Lockstep, server: LocalServer) -> None:
        super().__init__(server, lambda: lockstep.island.another_client()._client, Plan())
        self._lockstep = lockstep
        self._hosts: dict[str, HostService] = {}

    def ask(self, host: str, method: str, arguments: tuple[Any, ...], done: Done) -> None:
        serve = partial(getattr(self._hosts[host], method), *arguments)
        self._lockstep.ask(self._lockstep.host, serve, done)

    def supervise(self) -> None:
        self._lockstep.host.call_soon(self._start_hosts)

    def _start_hosts(self) -> None:
        for name, group in self._server.query(REGISTRY, "actors").items():
            for id in [host.id for host in hosts_in(group) if host.id not in self._hosts]:
                deployment = self._server.query(name, "actors.deployment", [])
                service = HostService(self._new_client(), name, id, deployment, self.processes)
                self._hosts[id] = service
                spawn(service.run(Process(CITIZEN, pid=1)))
