"""Code shared by the coordinator and its deputy, which both relay calls and pulses."""

import asyncio
import os
from contextlib import suppress
from typing import Any

from ray.exceptions import RayError

from paxos_ray.coordinator.membership.early_citizens import early_among
from paxos_ray.coordinator.membership.membership import Membership
from paxos_ray.coordinator.membership.nodes import relay_options
from paxos_ray.coordinator.relaying.failure_detector import error_of
from paxos_ray.coordinator.relaying.members import Member, find
from paxos_ray.coordinator.relaying.quorum import DeathChecks
from paxos_ray.coordinator.relaying.router import Router
from paxos_ray.core.position import Position
from paxos_ray.machines.operations import encode_open
from paxos_ray.retry import spawn
from paxos_ray.serving.applied_log import end_process
from paxos_ray.system.logs import log
from paxos_ray.transport.ray_calls import as_remote, create_named, find_named, normal_priority
from paxos_ray.transport.worker_process import was_restarted
from paxos_ray.wire import messages
from paxos_ray.wire.codec import reply_version, seal, unseal
from paxos_ray.wire.messages import ClientAnswer, SessionOpened
from paxos_ray.wire.settings import COORDINATOR, RECOVERY, Settings, TargetSize, namespace

INTRODUCTION_WAIT_S = 0.25
"""How long to collect introductions before asking the citizen with the latest government."""

RETRY_DELAY_S = 1.0

_MARKER_POLL_INTERVAL_S = 0.05

MAX_READER_LAG_S = 0.5
"""How long a log stream waits for its current citizen when others have newer entries."""

LEAVE_TIMEOUT_S = 5.0
"""How long a relay that was told to leave waits to be restarted before exiting on its own."""


class Relay:
    """Serves clients.

    A relay persists nothing. On startup, it learns the island's state from the citizens.
    """

    def __init__(self, router: Router, target: TargetSize) -> None:
        self.router = router
        self.membership = Membership(router, target)
        self.ready = asyncio.Event()
        self._deaths = DeathChecks(router.members)
        self._silent: list[Member] = []  # citizens that did not introduce themselves

    async def open(self) -> bytes:
        """Open a session with the island's session lifetime. Returns a sealed `SessionOpened`."""
        lifetime_ms = self.router.settings.session_ms
        answer: ClientAnswer = unseal(await self.write(encode_open(lifetime_ms)))
        opening = SessionOpened(answer.position, lifetime_ms, answer.level)
        return seal(opening, version=reply_version())

    async def write(self, body: bytes) -> bytes:
        """Write an entry with this body to the log. Returns a sealed `ClientAnswer`."""
        answer: bytes = await self.router.ask(messages.WRITE, body)
        return answer

    async def read(self, queries: bytes) -> bytes:
        """Run queries on the leader once it has confirmed its leadership.

        Returns a sealed `ClientAnswer`.
        """
        answer: bytes = await self.router.ask(messages.READ, queries)
        return answer

    async def holders(
        self, since: Position, reader_of: str | None, limit_s: float
    ) -> tuple[str, ...]:
        """Return the IDs of the citizens with entries after `since`, with the leader last.

        Waits up to `limit_s` seconds for such entries, then returns an empty tuple.

        `reader_of` is the citizen that the caller reads from. If only other citizens have the
        entries, waits at most `MAX_READER_LAG_S` longer for it to catch up.
        """
        await self.ready.wait()
        loop = asyncio.get_running_loop()
        end, router = loop.time() + limit_s, self.router
        wait_until = end
        while True:
            seen, now = router.log_grew.count, loop.time()
            holders = router.holders(since)
            if holders:
                wait_until = min(wait_until, now + MAX_READER_LAG_S)
            if reader_of in holders or now >= wait_until or (holders and reader_of is None):
                return holders
            await router.log_grew.wait(seen, wait_until - now)

    def leave(self) -> None:
        """Redirect clients to the other relay because this process is about to be restarted.

        Ray would take a second to notify them.
        """
        self.ready.clear()  # `alive` stops responding
        self.router.queue.leave()
        asyncio.get_running_loop().call_later(LEAVE_TIMEOUT_S, end_process)

    async def alive(self) -> int:
        """Return the process ID once this relay is ready."""
        await self.ready.wait()
        return os.getpid()

    async def await_launcher(self) -> None:
        """Wait for a stored island's launcher to check all citizens and remove its marker.

        A failed launch must not append to their logs.
        """
        while self.router.settings.storage is not None and not was_restarted():
            with suppress(RayError, OSError, RuntimeError):  # Ray's control service is down
                if await asyncio.to_thread(find_named, RECOVERY, self.router.island) is None:
                    return
            await asyncio.sleep(_MARKER_POLL_INTERVAL_S)

    async def begin(self, known: tuple[tuple[str, Any], ...] = ()) -> None:
        """Call `recover`. If it fails, exit so that Ray starts another process."""
        try:
            await self.recover(known)
        except Exception:
            log.critical(
                "island %s: this relay cannot start and is exiting",
                self.router.island,
                exc_info=True,
            )
            end_process()
            raise
        spawn(self.router.events.run())

    def sweep(self) -> None:
        """Call `Router.sweep` and log any errors."""
        try:
            self.router.sweep()
            self._deaths.sweep()
        except Exception:
            log.exception("island %s: a sweep failed", self.router.island)

    async def recover(self, known: tuple[tuple[str, Any], ...] = ()) -> None:
        """Find the citizens and the leader.

        Among the citizens that respond promptly, the one with the latest government identifies the
        leader. The leader then takes the first turn so that the others do not miss its pulse.

        `known` holds (citizen ID, actor) pairs. Ray is asked for more only if none of them knows
        the leader, because the lookup would block the whole process while Ray's control service is
        down.
        """
        router = self.router
        await self._find_leader([Member(id, handle, router.credentials) for id, handle in known])
        if router.leader is None:
            listed = await self._list_citizens()
            # Early citizens wait for `found`.
            if not early_among(listed, self.membership.target.citizens):
                await self._find_leader(listed)
        if router.leader is not None:
            if router.leader in self._silent and router.leader.able:
                # Ray cannot reach the leader, but may be slow to determine whether it is dead.
                probe = asyncio.ensure_future(error_of(router.leader.handle.probe.remote()))
                router.failure_handler.suspect(router.leader, probe, "Ray cannot reach it")
            if router.leader.able:
                await router.run_round(router.leader, "turn")
        self.ready.set()
        for member in list(router.members.values()):
            router.schedule(member, 0.05, sooner=True)

    async def early_citizens(self) -> list[Member]:
        """Return the citizens that `launch` started alongside this process."""
        return early_among(await self._list_citizens(), self.membership.target.citizens)

    async def _find_leader(self, members: list[Member]) -> None:
        """Add these citizens, then query all known citizens until one names the leader."""
        router = self.router
        for member in members:
            router.members.setdefault(member.id, member)
        pending = {spawn(self._introduce(member)) for member in list(router.members.values())}
        while pending and router.leader is None:
            done, pending = await asyncio.wait(pending, timeout=INTRODUCTION_WAIT_S)
            introduced = list(filter(None, (task.result() for task in done)))
            if introduced:
                await router.run_round(max(introduced, key=lambda member: member.number), "turn")

    async def _list_citizens(self) -> list[Member]:
        while True:
            try:
                return await asyncio.to_thread(find, self.router.island, self.router.credentials)
            except (RayError, OSError, RuntimeError) as error:
                log.warning("island %s: cannot list its citizens: %s", self.router.island, error)
                await asyncio.sleep(RETRY_DELAY_S)

    async def _introduce(self, member: Member) -> Member | None:
        """Ask a citizen to introduce itself, and adopt its target size if it is newer.

        Returns None if the citizen does not respond.
        """
        introduction = await self.membership.introduce(member)
        if introduction is None:
            self._silent.append(member)
            return None
        return member


def start(
    actor: type, name: str, island: str, settings: Settings, node: str | None, *arguments: Any
) -> Any:
    """Start a relay of class `actor` with this name and arguments, on `node` if possible.

    Raises `ValueError` if the island already has an actor with that name. Ray errors propagate.
    """
    configured = as_remote(actor).options(
        name=name,
        namespace=namespace(island),
        lifetime="detached",
        max_restarts=-1,
        max_concurrency=10_000,
        enable_task_events=False,
        runtime_env=normal_priority(),
        **relay_options(settings, node, name == COORDINATOR),
    )
    return create_named(configured, *arguments)
