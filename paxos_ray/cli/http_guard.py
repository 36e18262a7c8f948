"""Middleware for `paxos-ray http`: access control and graceful shutdown."""

import asyncio
import re
from dataclasses import dataclass
from hmac import compare_digest

from starlette.datastructures import Headers
from starlette.responses import Response
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from paxos_ray.cli.listeners import is_loopback
from paxos_ray.http import problem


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
