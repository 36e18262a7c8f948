"""Lets the application's dependencies with `yield` end before a request waits.

FastAPI ends those with `scope="function"` when the endpoint returns, and the others when the
response has been sent. So a request that follows or awaits a run does that in its response. Any
other request waits in its endpoint, since a transaction must see the error of a slow call, too.
"""

import inspect
import logging
import re
from collections.abc import Awaitable, Callable, Iterator
from functools import partial
from typing import Any, Final

import fastapi
from fastapi import Response
from fastapi.dependencies.models import Dependant
from starlette.types import Receive, Scope, Send

log = logging.getLogger("paxos_ray")

_VERSION: Final = tuple(map(int, re.findall(r"\d+", fastapi.__version__)))

ENDS_WITH_ENDPOINT: Final = _VERSION < (0, 118)
"""Whether FastAPI ends every dependency when the endpoint returns."""


class Later(Response):
    """Stands for the response that `answer` returns."""

    def __init__(self, answer: Callable[[], Awaitable[Response]]) -> None:
        super().__init__()
        self.raw_headers = []
        self._answer = answer

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Wait for the response, and send it."""
        response = await self._answer()
        response.raw_headers += self.raw_headers
        response.background = self.background
        await response(scope, receive, send)


class OpenDependencies:
    """Warns once of each dependency that stays open while a request of one router waits."""

    def __init__(self) -> None:
        self._warned: set[str] = set()

    def warn_in(self, scope: Scope) -> None:
        """Check a request that waits in its response."""
        self.warn_of(_endpoint_of(scope))

    def warn_of(self, endpoint: Dependant) -> None:
        """Check the dependencies of an endpoint whose requests wait in their responses."""
        for name in self._new(_yielding(endpoint, (None, "request"))):
            log.warning(
                "the dependency %s stays open while a request follows a run or waits, so a few "
                "clients can use up a pool of database connections. Declare it with "
                'Depends(..., scope="function")%s',
                name,
                "" if _VERSION >= (0, 121, 1) else ", which needs FastAPI 0.121.1",
            )

    def warn_after_timeout(self, scope: Scope) -> None:
        """Check a request that has waited in its endpoint until its time was up."""
        for name in self._new(_yielding(_endpoint_of(scope), (None, "request", "function"))):
            log.warning(
                "the dependency %s has stayed open until a request timed out, so a few such "
                "requests can use up a pool of database connections. Make a method a workflow if "
                "it can wait behind a run, or let the login close its session before it returns",
                name,
            )

    def _new(self, names: Iterator[str]) -> Iterator[str]:
        for name in names:
            if name not in self._warned:
                self._warned.add(name)
                yield name


def _endpoint_of(scope: Scope) -> Dependant:
    """The endpoint of a request, which also has the dependencies of the application."""
    # Newer versions of FastAPI do not copy an included route, but keep its additions apart.
    included = scope.get("fastapi", {}).get("effective_route_context")
    endpoint: Dependant = getattr(included, "dependant", None) or scope["route"].dependant
    return endpoint


def _yielding(dependant: Dependant, scopes: tuple[str | None, ...]) -> Iterator[str]:
    """The names of the dependencies with `yield` that have one of these scopes."""
    for each in dependant.dependencies:
        function: Any = each.call
        while isinstance(function, partial):
            function = function.func
        if getattr(each, "scope", None) in scopes and _yields(function):
            yield getattr(function, "__qualname__", type(function).__qualname__)
        yield from _yielding(each, scopes)


def _yields(function: Any) -> bool:
    return any(
        inspect.isgeneratorfunction(each) or inspect.isasyncgenfunction(each)
        for each in (function, inspect.unwrap(function), type(function).__call__)
    )
