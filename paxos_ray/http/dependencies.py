"""Lets the application's `yield` dependencies exit before a request starts waiting.

FastAPI closes dependencies with `scope="function"` when the endpoint returns, and all others after
the response is sent. A request that follows or waits for a run therefore waits inside its response
object. Every other request waits inside the endpoint, because a transaction must see a call's error
even if the call is slow.
"""

import inspect
import logging
from collections.abc import Awaitable, Callable, Iterator
from functools import partial
from typing import Any

from fastapi import Response
from fastapi.dependencies.models import Dependant
from starlette.types import Receive, Scope, Send

log = logging.getLogger("paxos_ray")


class DeferredResponse(Response):
    """A deferred response, which `answer` produces after the endpoint has returned."""

    def __init__(self, answer: Callable[[], Awaitable[Response]]) -> None:
        super().__init__()
        self.raw_headers = []
        self._answer = answer

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Wait for the response and send it."""
        response = await self._answer()
        response.raw_headers += self.raw_headers
        response.background = self.background
        await response(scope, receive, send)


class OpenDependencies:
    """Warns, once per router, about each dependency that stays open during a wait."""

    def __init__(self) -> None:
        self._warned: set[str] = set()

    def warn_in(self, scope: Scope) -> None:
        """Check the dependencies of a request that waits inside its response."""
        self.warn_of(_endpoint_of(scope))

    def warn_of(self, endpoint: Dependant) -> None:
        """Check the dependencies of an endpoint whose requests wait in their responses."""
        for name in self._new(_yielding(endpoint, (None, "request"))):
            log.warning(
                "the dependency %s stays open while a request follows a run or waits, so a few "
                "clients can use up a pool of database connections. Declare it with "
                'Depends(..., scope="function")',
                name,
            )

    def warn_after_timeout(self, scope: Scope) -> None:
        """Check the dependencies of a request that timed out inside its endpoint."""
        for name in self._new(_yielding(_endpoint_of(scope), (None, "request", "function"))):
            log.warning(
                "the dependency %s stayed open until a request timed out, so a few such requests "
                "can use up a pool of database connections. Make a method a workflow if it can "
                "wait behind a run, or have the login close its session before it returns",
                name,
            )

    def _new(self, names: Iterator[str]) -> Iterator[str]:
        for name in names:
            if name not in self._warned:
                self._warned.add(name)
                yield name


def _endpoint_of(scope: Scope) -> Dependant:
    """Return a request's endpoint, including the application-level dependencies."""
    # FastAPI does not copy an included route. It stores the additions separately.
    included = scope.get("fastapi", {}).get("effective_route_context")
    endpoint: Dependant = getattr(included, "dependant", None) or scope["route"].dependant
    return endpoint


def _yielding(dependant: Dependant, scopes: tuple[str | None, ...]) -> Iterator[str]:
    """Yield the names of the `yield` dependencies whose scope is in `scopes`."""
    for each in dependant.dependencies:
        function: Any = each.call
        while isinstance(function, partial):
            function = function.func
        if each.scope in scopes and _yields(function):
            yield getattr(function, "__qualname__", type(function).__qualname__)
        yield from _yielding(each, scopes)


def _yields(function: Any) -> bool:
    return any(
        inspect.isgeneratorfunction(each) or inspect.isasyncgenfunction(each)
        for each in (function, inspect.unwrap(function), type(function).__call__)
    )
