"""The middleware of `paxos-ray http`: who may use the server, and how its requests end."""

from __future__ import annotations

import asyncio
import re
from dataclasses import dataclass
from hmac import compare_digest
from ipaddress import ip_address

from starlette.datastructures import Headers
from starlette.responses import Response
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from paxos_ray.http import problem


def is_loopback(address: str) -> bool:
    """Whether a name or an address always means this machine."""
    try:
        return ip_address(address.strip("[]")).is_loopback
    except ValueError:
        return address.lower() == "localhost"


def ending_cleanly(app: ASGIApp) -> ASGIApp:
    """Ends the requests that uvicorn cancels when it stops. It would log a traceback for each,
    and answer with 500, after which clients do not try again."""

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
    """Middleware that requires a bearer `token`. Without one, it refuses pages of other sites."""

    app: ASGIApp
    token: bytes | None

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Refuse a request, or pass it on."""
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
        # Another site can let its own name resolve to this machine. Any port may be forwarded here.
        if not is_loopback(re.sub(r":\d+$", "", authority)):
            return problem(403, "Without a token, this server answers only as localhost.")
        is_own_origin = headers.get("origin") in (None, f"http://{authority}")
        if not is_own_origin or headers.get("sec-fetch-site") not in (None, "none", "same-origin"):
            return problem(403, "Pages of other sites may not use this server.")
        return None
