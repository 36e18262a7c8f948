"""The interface between a gateway and its island."""

import asyncio
from abc import ABC, abstractmethod

from paxos_ray.embedding.command_calls import GatewayWelcome, Request, Stage
from paxos_ray.lines.line import Done as LineDone
from paxos_ray.local.server import Done
from paxos_ray.system.logs import log


class Channel(ABC):
    """Carries one client connection's calls to the island. Use it from the event loop."""

    welcome: GatewayWelcome

    closed: asyncio.Future[None]
    """Done when the island is lost, after which the client must reconnect."""

    @abstractmethod
    def send(self, request: Request, done: Done) -> None:
        """Forward a request whose method `wire.calls` declares."""

    def ask_stage(self, pickled_group: bytes, done: LineDone) -> None:
        """Serve `GROUP_STAGE`."""
        done(Stage.READY.value, None)

    @abstractmethod
    def close(self) -> None:
        """Release the channel, without ending any session."""


class Upstream(ABC):
    """Keeps track of the island with this `name`, through its restarts."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.problem: str | None = f"it has not reached island {name!r} yet"
        """Why the gateway is not ready, or None if it is."""
        self.silent_s = 0.0
        """For how long an embedded island's worker has not responded on an open connection."""
        self.is_checked = asyncio.Event()
        """Set once the island has been looked for."""

    @abstractmethod
    async def run(self) -> None:
        """Keep `problem` up to date.

        Raises an error that needs a restart, such as `WrongSecret` on the first attempt.
        """

    @abstractmethod
    async def open_channel(self) -> Channel:
        """Return a channel for a new connection. Raises `ProcessLost` if the island is away."""

    def _report(self, problem: str | None) -> None:
        if problem is not None and problem != self.problem:
            log.warning("the gateway is not ready: %s", problem)
        elif problem is None and self.problem is not None and self.is_checked.is_set():
            log.warning("the gateway has reached island %r and is ready", self.name)
        self.problem = problem
        self.is_checked.set()
