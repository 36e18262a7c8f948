"""Middleware for `paxos-ray http`: access control, health probes and graceful shutdown.

The probes require no token and expose no data.
"""

import asyncio
import re
import threading
from collections.abc import Callable
from concurrent.futures import Future
from dataclasses import dataclass
from hmac import compare_digest
from typing import Final

from starlette.datastructures import Headers
from starlette.responses import Response
from starlette.types import ASGIApp, Message, Receive, Scope, Send

import paxos_ray
from paxos_ray.cli.listeners import is_loopback
from paxos_ray.http import problem

TIMEOUT_S = 3.0
"""How long a probe waits for its check."""

_HEADERS: Final = {"Cache-Control": "no-store"}


def ending_cleanly(app: ASGIApp) -> ASGIApp:
    """Wrap an app to cleanly end the requests that uvicorn cancels during shutdown.

    Otherwise, uvicorn would log a traceback for each one and respond with 500, which clients do not
    retry.
    """

    async def serve(scope: Scope, receive: Receive, send: Send) -> None:
        has_begun = False

        async def note_and_send(message: Message) -> None:
            nonlocal has_begun
            has_begun = True
            await send(message)

        try:
            await app(scope, receive, note_and_send)
        except asyncio.CancelledError:
            if not has_begun:
                refusal = problem(503, "The server is stopping. The request may still take effect.")
                await refusal(scope, receive, send)

    return serve


@dataclass
class Guard:
    """Middleware that requires a bearer `token`, or rejects cross-site requests if unset."""

    app: ASGIApp
    token: bytes | None

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Reject or forward a request."""
        refusal = self._refusal(Headers(scope=scope)) if scope["type"] == "http" else None
        await (refusal or self.app)(scope, receive, send)

    def _refusal(self, headers: Headers) -> Response | None:
        if self.token is not None:
            scheme, _, token = headers.get("authorization", "").partition(" ")
            if scheme.lower() == "bearer" and compare_digest(token.encode("latin-1"), self.token):
                return None
            challenge = {"WWW-Authenticate": "Bearer"}
            return problem(401, "The bearer token is missing or wrong.", challenge)
        authority = headers.get("host", "")
        # Another site can make its hostname resolve to this machine (DNS rebinding). Ignore the
        # port, because any port may be forwarded here.
        if not is_loopback(re.sub(r":\d+$", "", authority)):
            return problem(403, "Without a token, this server answers only as localhost.")
        is_own_origin = headers.get("origin") in (None, f"http://{authority}")
        if not is_own_origin or headers.get("sec-fetch-site") not in (None, "none", "same-origin"):
            return problem(403, "Pages of other sites may not use this server.")
        return None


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
