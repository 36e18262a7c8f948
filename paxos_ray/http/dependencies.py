"""Lets the application's dependencies with `yield` end before a request waits.

FastAPI ends those with `scope="function"` when the endpoint returns, and the others when the
response has been sent. So a request waits in its response.
"""

import asyncio
import inspect
import logging
import re
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from functools import partial
from typing import Any, Final

import fastapi
from fastapi import Response
from fastapi.dependencies.models import Dependant
from starlette.types import Receive, Scope, Send

log = logging.getLogger("paxos_ray")

HOLD_S = 1.0
"""How long an endpoint waits for an answer, so that all dependencies can see its error."""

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


async def now_or_later(answer: Coroutine[Any, Any, Response], warn: Callable[[], None]) -> Response:
    """The result of `answer`, or a `Later` if that is slow. Then it also calls `warn`."""
    task = asyncio.create_task(answer)
    task.add_done_callback(_retrieve_error)
    try:
        await asyncio.wait([task], timeout=HOLD_S)
    except BaseException:
        task.cancel()
        raise
    if task.done():
        return task.result()
    warn()
    if ENDS_WITH_ENDPOINT:  # no dependency has asked to end early, and each must see an error
        return await task
    return Later(lambda: task)


def _retrieve_error(task: asyncio.Task[Response]) -> None:
    """Nobody awaits the task if a dependency fails at its end. The task has a time limit."""
    if not task.cancelled():
        task.exception()


class OpenDependencies:
    """Warns once of each dependency that stays open while a request of one router waits."""

    def __init__(self) -> None:
        self._warned: set[str] = set()

    def warn_in(self, scope: Scope) -> None:
        """Check a request, which also has the dependencies of the application."""
        # Newer versions of FastAPI do not copy an included route, but keep its additions apart.
        included = scope.get("fastapi", {}).get("effective_route_context")
        self.warn_of(getattr(included, "dependant", None) or scope["route"].dependant)

    def warn_of(self, endpoint: Dependant) -> None:
        """Check the dependencies of an endpoint."""
        for name in _lasting(endpoint):
            if name not in self._warned:
                self._warned.add(name)
                log.warning(
                    "the dependency %s stays open while a request follows a run or waits, so a few "
                    "clients can use up a pool of database connections. Declare it with "
                    'Depends(..., scope="function")%s',
                    name,
                    "" if _VERSION >= (0, 121, 1) else ", which needs FastAPI 0.121.1",
                )


def _lasting(dependant: Dependant) -> Iterator[str]:
    """The names of the dependencies with `yield` that last as long as their request."""
    for each in dependant.dependencies:
        function: Any = each.call
        while isinstance(function, partial):
            function = function.func
        if getattr(each, "scope", None) in (None, "request") and _yields(function):
            yield getattr(function, "__qualname__", type(function).__qualname__)
        yield from _lasting(each)


def _yields(function: Any) -> bool:
    return any(
        inspect.isgeneratorfunction(each) or inspect.isasyncgenfunction(each)
        for each in (function, inspect.unwrap(function), type(function).__call__)
    )
