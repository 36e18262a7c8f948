"""The route classes, which match paths, read bodies and turn errors into responses.

Handles raw request paths, and the prefix that a proxy may have stripped.
"""

import logging
import time
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager
from typing import Any, ClassVar, Final
from urllib.parse import quote, unquote, unquote_to_bytes

from fastapi import Request, Response
from fastapi.exceptions import FastAPIError
from fastapi.routing import APIRoute
from starlette.datastructures import Headers
from starlette.exceptions import HTTPException
from starlette.requests import ClientDisconnect
from starlette.routing import Match
from starlette.types import Message, Receive, Scope, Send

from paxos_ray import IslandError
from paxos_ray.http.bodies import JsonRequest
from paxos_ray.http.problems import (
    INTERNAL,
    Errors,
    NotJson,
    for_read,
    is_from_method,
    problem,
    problem_of,
)
from paxos_ray.http.runs import RECONNECT
from paxos_ray.http.waiting import EventStream

log = logging.getLogger("paxos_ray")

_OUTAGE_LOG_INTERVAL_S: Final = 300.0
_HANDLERS: Final = "starlette.exception_handlers"
_FIRST_ERROR: Final = "paxos_ray.first_error"


class Route(APIRoute):
    """A route for a group. Settings live on a subclass, since FastAPI may copy routes."""

    errors: ClassVar[Errors]
    max_body_bytes: ClassVar[int]
    _next_outage_log_at: ClassVar[float] = float("-inf")

    def matches(self, scope: Scope) -> tuple[Match, Scope]:
        """Match the path using the segments that the client actually sent."""
        if b"%" not in (scope.get("raw_path") or b""):
            return super().matches(scope)
        match, child = super().matches(escaped_scope(scope))
        for name, value in child.get("path_params", {}).items():
            if isinstance(value, str) and name not in scope.get("path_params", ()):
                child["path_params"][name] = unquote(value)
        return match, child

    async def handle(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Handle a request whose path matches, regardless of its HTTP method."""
        if scope["method"] in (self.methods or ()):
            await self._handle_with_problems(scope, receive, send)
        else:
            allowed = ", ".join(vars(self.endpoint)["verbs"])
            refusal = problem(405, f"This path takes only {allowed}.", {"Allow": allowed})
            await refusal(scope, receive, send)

    def get_route_handler(self) -> Callable[[Request], Coroutine[Any, Any, Response]]:
        """Return FastAPI's handler, wrapped to check the body first."""
        handler = super().get_route_handler()

        async def answer(plain: Request) -> Response:
            request = JsonRequest(plain.scope, plain.receive)
            try:
                _check_encoding(request.scope)
                if request.method == "POST":
                    await request.load(self.max_body_bytes)
                return await handler(request)
            except Exception as error:
                request.scope[_FIRST_ERROR] = error
                raise

        return answer

    async def _handle_with_problems(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Turn exceptions into problems, after the `yield` dependencies have seen them."""
        has_begun = False

        async def note_and_send(message: Message) -> None:
            nonlocal has_begun
            has_begun = True
            await send(message)

        try:
            with _without_handlers(scope):
                await super().handle(scope, receive, note_and_send)
        except Exception as error:
            if has_begun:
                raise
            response = self._response_to(error, scope)
        else:
            return
        finally:
            scope.pop(_FIRST_ERROR, None)
        await response(scope, receive, send)

    def _response_to(self, error: Exception, scope: Scope) -> Response:
        """Return the response for an exception, or re-raise if the application handles it."""
        # FastAPI raises these when a dependency swallows the exception and leaves no response.
        if isinstance(error, FastAPIError | UnboundLocalError):
            error = scope.get(_FIRST_ERROR, error)
        if isinstance(error, ClientDisconnect):
            return problem(400, "The client has left.")
        found = problem_of(error, self.errors)
        if found is INTERNAL and _has_handler(scope, error):
            raise error
        if found is INTERNAL or isinstance(error, NotJson):
            log.error("the request for %r failed", scope["path"], exc_info=error)
        elif found.status == 503:
            self._log_outage(error)
        if isinstance(error, IslandError) and _is_event_source(scope):
            # An EventSource stops reconnecting after any status other than 200.
            return Response(RECONNECT, 200, {"Cache-Control": "no-store"}, EventStream.media_type)
        if vars(self.endpoint)["kind"] in ("query", "status", "events"):
            found = for_read(found)
        return found.response(error.headers if isinstance(error, HTTPException) else None)

    @classmethod
    def _log_outage(cls, error: Exception) -> None:
        """Log the cause of an outage, which clients do not see. Logging is rate-limited."""
        now = time.monotonic()
        if now >= cls._next_outage_log_at:
            cls._next_outage_log_at = now + _OUTAGE_LOG_INTERVAL_S
            log.warning("requests are failing with status 503: %r", error)


class UnknownRoute(APIRoute):
    """The fallback route for methods and signals that are not served.

    It reports only partial matches, so it never shadows an application route.
    """

    def matches(self, scope: Scope) -> tuple[Match, Scope]:
        """Match a POST, unless another route does."""
        match, child = super().matches(escaped_scope(scope))
        return (Match.PARTIAL, child) if match is Match.FULL else (Match.NONE, {})

    async def handle(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Respond with 404."""
        await problem(404, "No method, signal or request of this name is served.")(
            scope, receive, send
        )


def _is_event_source(scope: Scope) -> bool:
    """Return whether a request is for a run's events and accepts only an event stream."""
    is_for_events = vars(scope["route"].endpoint)["kind"] == "events"
    return is_for_events and Headers(scope=scope).get("accept") == EventStream.media_type


def _check_encoding(scope: Scope) -> None:
    """Reject a path that is not valid UTF-8.

    Servers decode all invalid bytes to the same character, so different keys would address the same
    actor.
    """
    raw, _, _ = (scope.get("raw_path") or b"").partition(b"?")
    try:
        unquote_to_bytes(raw).decode()
    except UnicodeError:
        raise HTTPException(400, "The path must be encoded in UTF-8.") from None


@contextmanager
def _without_handlers(scope: Scope) -> Iterator[None]:
    """Let a route's exceptions propagate, bypassing the application's handlers.

    Starlette's middleware still passes exceptions that escape this context to those handlers.
    """
    handlers = scope.get(_HANDLERS, ({}, {}))
    scope[_HANDLERS] = {}, {}
    try:
        yield
    finally:
        scope[_HANDLERS] = handlers


def _has_handler(scope: Scope, error: Exception) -> bool:
    """Return whether the application has its own handler for a dependency's exception."""
    handled = scope["app"].exception_handlers.keys() - {Exception}
    return not is_from_method(error) and not handled.isdisjoint(type(error).__mro__)


def escaped(segment: str) -> str:
    """Escape a string for use as a single path segment. `unquote` is the inverse."""
    return segment.replace("%", "%25").replace("/", "%2F").replace("\n", "%0A")


def escaped_path(scope: Scope) -> str:
    """Return the request path relative to `root_path`, with each segment escaped.

    Servers decode the whole path, so only the raw path distinguishes a slash inside a key from a
    segment separator.
    """
    path: str = scope["path"]
    root = scope.get("root_path", "")
    if path.startswith(f"{root}/"):  # servers and mounts prepend the root, but FastAPI does not
        path = path.removeprefix(root)
    raw, _, _ = (scope.get("raw_path") or b"").partition(b"?")
    tail = ""
    for segment in map(unquote, reversed(raw.split(b"/"))):
        if not path.endswith(f"/{segment}"):  # middleware may have changed the prefix
            break
        path = path.removesuffix(f"/{segment}")
        tail = f"/{escaped(segment)}{tail}"
    return path.replace("%", "%25") + tail


def escaped_scope(scope: Scope) -> Scope:
    """Return a copy of the scope that uses `escaped_path`, for route matching."""
    return {**scope, "path": escaped_path(scope), "root_path": ""}


def url_of_run(start: Scope, id: str) -> str:
    """Return a run's path as seen by the client that sent the `start` request."""
    root = quote(start.get("root_path", "").rstrip("/"), safe="/%:")
    actor, _, _ = escaped_path(start).rpartition("/")
    return root + quote(f"{actor}/runs/{escaped(id)}", safe="/%")
