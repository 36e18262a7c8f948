"""The class of the router's routes: how they match a path, read a body, and answer errors."""

import logging
import time
from collections.abc import Callable, Coroutine
from typing import Any, ClassVar, Final
from urllib.parse import unquote, unquote_to_bytes

from fastapi import Request, Response
from fastapi.routing import APIRoute
from starlette.exceptions import HTTPException
from starlette.requests import ClientDisconnect
from starlette.routing import Match
from starlette.types import Receive, Scope, Send

from paxos_ray.http.bodies import JsonRequest
from paxos_ray.http.problems import INTERNAL, Errors, NotJson, is_from_method, problem, problem_of

log = logging.getLogger("paxos_ray")

_OUTAGE_LOG_INTERVAL_S: Final = 300.0


def escaped(segment: str) -> str:
    """A string as one segment of a path. `unquote` is the inverse."""
    return segment.replace("%", "%25").replace("/", "%2F").replace("\n", "%0A")


def escaped_path(scope: Scope) -> str:
    """The path of a request, with each segment `escaped`. A server decodes the whole path, so only
    the raw one tells a slash in a key from one between two segments."""
    path: str = scope["path"]
    raw, _, _ = (scope.get("raw_path") or b"").partition(b"?")
    tail = ""
    for segment in map(unquote, reversed(raw.split(b"/"))):
        if not path.endswith(f"/{segment}"):  # middleware may have changed the prefix
            break
        path = path.removesuffix(f"/{segment}")
        tail = f"/{escaped(segment)}{tail}"
    return path.replace("%", "%25") + tail


class Route(APIRoute):
    """A route of a group. Its settings are in a subclass, since FastAPI may copy a route."""

    errors: ClassVar[Errors]
    max_body_bytes: ClassVar[int]
    _next_outage_log_at: ClassVar[float] = float("-inf")

    def matches(self, scope: Scope) -> tuple[Match, Scope]:
        """Match the path by its segments as the client has sent them."""
        if b"%" not in (scope.get("raw_path") or b""):
            return super().matches(scope)
        match, child = super().matches({**scope, "path": escaped_path(scope)})
        for name, value in child.get("path_params", {}).items():
            if isinstance(value, str) and name not in scope.get("path_params", ()):
                child["path_params"][name] = unquote(value)
        return match, child

    async def handle(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Answer a request whose path matches, with whichever HTTP method."""
        if scope["method"] in (self.methods or ()):
            await super().handle(scope, receive, send)
        else:
            allowed = ", ".join(vars(self.endpoint)["verbs"])
            refusal = problem(405, f"This path takes only {allowed}.", {"Allow": allowed})
            await refusal(scope, receive, send)

    def get_route_handler(self) -> Callable[[Request], Coroutine[Any, Any, Response]]:
        """FastAPI's handler, with a checked body, and with problems in place of exceptions."""
        handler = super().get_route_handler()

        async def answer(plain: Request) -> Response:
            request = JsonRequest(plain.scope, plain.receive)
            try:
                _check_encoding(request.scope)
                if request.method == "POST":
                    await request.load(self.max_body_bytes)
                return await handler(request)
            except ClientDisconnect:
                return problem(400, "The client has left.")
            except Exception as error:
                found = problem_of(error, self.errors)
                if found is INTERNAL and _has_handler(request, error):
                    raise
                if found is INTERNAL or isinstance(error, NotJson):
                    log.exception("the request for %r has failed", request.scope["path"])
                elif found.status == 503:
                    self._log_outage(error)
                return found.response(error.headers if isinstance(error, HTTPException) else None)

        return answer

    @classmethod
    def _log_outage(cls, error: Exception) -> None:
        """Tell operators the cause that clients are not shown, but not for each request."""
        now = time.monotonic()
        if now >= cls._next_outage_log_at:
            cls._next_outage_log_at = now + _OUTAGE_LOG_INTERVAL_S
            log.warning("requests get the status 503: %r", error)


class UnknownRoute(APIRoute):
    """Answers for a method or a signal that is not served. It only matches in part, so it hides no
    route of the application."""

    def matches(self, scope: Scope) -> tuple[Match, Scope]:
        """Match a POST, unless another route does."""
        match, child = super().matches({**scope, "path": escaped_path(scope)})
        return (Match.PARTIAL, child) if match is Match.FULL else (Match.NONE, {})

    async def handle(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Answer with 404."""
        await problem(404, "No method or signal of this name is served.")(scope, receive, send)


def _check_encoding(scope: Scope) -> None:
    """A server gives all invalid bytes the same character, so two keys would name one actor."""
    raw, _, _ = (scope.get("raw_path") or b"").partition(b"?")
    try:
        unquote_to_bytes(raw).decode()
    except UnicodeError:
        raise HTTPException(400, "The path must be encoded in UTF-8.") from None


def _has_handler(request: Request, error: Exception) -> bool:
    """Whether the application answers this exception of a dependency by itself."""
    handled = request.app.exception_handlers.keys() - {Exception}
    return not is_from_method(error) and not handled.isdisjoint(type(error).__mro__)
