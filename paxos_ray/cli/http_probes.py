"""Health probes for `paxos-ray http`. They require no token and expose no data."""

import asyncio
import threading
from collections.abc import Callable
from concurrent.futures import Future
from typing import Final

from starlette.responses import Response
from starlette.types import ASGIApp, Receive, Scope, Send

import paxos_ray

TIMEOUT_S = 3.0
"""How long a probe waits for its check."""

_HEADERS: Final = {"Cache-Control": "no-store"}


class _Check:
    """Runs a check in a thread. Concurrent probes share it, since anyone can send many."""

    def __init__(self, function: Callable[[], bool]) -> None:
        self._function = function
        self._call: Future[bool] | None = None

    async def passes(self) -> bool:
        if self._call is None or self._call.done():
            self._call = Future()
            self._call.set_running_or_notify_cancel()  # so that no probe can cancel it
            threading.Thread(
                target=self._run, args=(self._call,), name="paxos-ray probe", daemon=True
            ).start()
        try:
            async with asyncio.timeout(TIMEOUT_S):
                return await asyncio.wrap_future(self._call)
        except TimeoutError:
            return False

    def _run(self, call: Future[bool]) -> None:
        try:
            call.set_result(self._function())
        except paxos_ray.PaxosError, ConnectionError:  # Ray Client raises ConnectionError
            call.set_result(False)
        except Exception as error:  # noqa: BLE001 - re-raised in the probes
            call.set_exception(error)


class Probes:
    """Middleware that serves `/livez` and `/readyz`. Group paths have more segments."""

    def __init__(
        self,
        app: ASGIApp,
        island: str,
        group: str,
        secret: bytes | None,
        is_embedded: bool,
        address: str | None = None,
        is_ray_client: bool = False,
    ) -> None:
        self._app = app
        self._island = island
        self._group = group
        self._secret = secret
        self._address = address
        self._is_embedded = is_embedded
        self._is_ray_client = is_ray_client
        self._checks = {"/livez": _Check(self._is_alive), "/readyz": _Check(self._is_ready)}

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Respond to a probe, or forward any other request."""
        is_read = scope["type"] == "http" and scope["method"] in ("GET", "HEAD")
        if is_read and scope["path"] in self._checks:
            status = 200 if await self._checks[scope["path"]].passes() else 503
            await Response(None, status, _HEADERS)(scope, receive, send)
        else:
            await self._app(scope, receive, send)

    def _is_alive(self) -> bool:
        """Check liveness, failing only for problems that a restart would fix.

        Only a restart brings back a failed embedded island or a lost Ray Client session. It would
        not fix an island on Ray, and it could launch an empty one just before a restore.
        """
        if self._is_ray_client:
            from paxos_ray.island.ray_connection import has_session  # imports Ray

            return has_session()
        if self._is_embedded:
            self._attach()
        return True

    def _is_ready(self) -> bool:
        """Return whether the island responds and the group has a host (false while held)."""
        if self._is_ray_client and not self._is_alive():
            return False
        return any(host.slots for host in self._attach().actors(self._group).status().hosts)

    def _attach(self) -> paxos_ray.Island:
        return paxos_ray.attach(self._island, address=self._address, secret=self._secret)
