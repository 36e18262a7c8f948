"""Middleware for `paxos-ray http`: access control, health probes and graceful shutdown.

The probes require no token and expose no data.
"""

import asyncio
import re
from dataclasses import dataclass, field
from hmac import compare_digest
from typing import Final

from starlette.datastructures import Headers
from starlette.responses import Response
from starlette.types import ASGIApp, Message, Receive, Scope, Send

import paxos_ray
from paxos_ray.cli.listeners import is_loopback
from paxos_ray.http import problem
from paxos_ray.http.waiting import SharedCall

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


@dataclass
class Probes:
    """Middleware that serves `/livez` and `/readyz`. Group paths have more segments."""

    app: ASGIApp
    island: str
    group: str
    secret: bytes | None = field(repr=False)
    is_embedded: bool
    address: str | None = None
    is_ray_client: bool = False

    def __post_init__(self) -> None:
        # Concurrent probes share a check, since anyone can send many.
        self._checks = {"/livez": SharedCall(self._is_alive), "/readyz": SharedCall(self._is_ready)}

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Respond to a probe, or forward any other request."""
        is_read = scope["type"] == "http" and scope["method"] in ("GET", "HEAD")
        if is_read and scope["path"] in self._checks:
            try:
                passes = await self._checks[scope["path"]].result(TIMEOUT_S)
            except paxos_ray.PaxosError, ConnectionError, TimeoutError:
                passes = False  # `ConnectionError` comes from Ray Client
            await Response(None, 200 if passes else 503, _HEADERS)(scope, receive, send)
        else:
            await self.app(scope, receive, send)

    def _is_alive(self) -> bool:
        """Check liveness, failing only for problems that a restart would fix.

        Only a restart brings back a failed embedded island or a lost Ray Client session. It would
        not fix an island on Ray, and it could launch an empty one just before a restore.
        """
        if self.is_ray_client:
            from paxos_ray.island.ray_connection import has_session  # imports Ray

            return has_session()
        if self.is_embedded:
            self._attach()
        return True

    def _is_ready(self) -> bool:
        """Return whether the island responds and the group has a host (false while held)."""
        if self.is_ray_client and not self._is_alive():
            return False
        return any(host.slots for host in self._attach().actors(self.group).status().hosts)

    def _attach(self) -> paxos_ray.Island:
        return paxos_ray.attach(self.island, address=self.address, secret=self.secret)
