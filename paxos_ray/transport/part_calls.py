"""Fetches the parts of a large state from a donor without filling Ray's object store.

Ray passes every large response through the object store, and frees unused objects only once per
second or when a hundred have accumulated. A fast copy therefore keeps hundreds of MB there even
though its reader holds only two parts, and the pages that the two processes touch count toward
their memory usage.

To avoid this, parts are sent over a line. If there is none, they go through Ray at a limited rate.
A request whose line breaks or goes silent is retried through Ray, so a bad line never fails a copy.
Unlike other lines, this one is not monitored with echoes: a page copy restarts when a response is
lost, so it is better to wait for a donor that has paused.
"""

import asyncio
import time
import weakref
from concurrent.futures import Future, InvalidStateError
from contextlib import suppress
from typing import Any, Final

from paxos_ray.client.event_loop import shared_loop
from paxos_ray.client.interfaces import CallFailed
from paxos_ray.lines.errors import LineLost
from paxos_ray.lines.line import Line
from paxos_ray.transport import ray_shutdown
from paxos_ray.transport.line_rpc import call_by_line
from paxos_ray.transport.peer import Peer, PendingRequest, try_connect
from paxos_ray.wire.requests import PART_INTERVAL_S, PART_REQUESTS, READ_PART, Request

MAX_LINES: Final = 3
"""After losing this many lines, a copy continues through Ray."""

LINE_TIMEOUT_S: Final = 30.0
"""The timeout for a response over a line.

A donor keeps a snapshot stream for twice as long, so the rest can still be fetched through Ray.
"""

_INTRODUCTION_TIMEOUT_S: Final = 5.0


type Answer[A] = PendingRequest[A] | _AnswerByLine[A]
"""A request in progress."""


class PartCalls:
    """Sends one copy's requests to its donor, from a single thread that can block.

    The line is closed when this object is garbage collected.
    """

    def __init__(self, donor: Peer) -> None:
        self._donor = donor
        self._line: Line | None = None
        self._lines_left = MAX_LINES
        self._asked_by_ray_at: float | None = None

    def request[A](self, request: Request[A]) -> Answer[A]:
        """Send a request.

        Only part requests use the line. The first one goes through Ray, since it may be the only
        one.
        """
        if type(request) not in PART_REQUESTS:
            return self._donor.request(request)
        if self._asked_by_ray_at is not None:
            if self._lines_left and not (self._line is not None and self._line.methods):
                self._open_line()
            if self._line is not None and self._line.methods:
                return _AnswerByLine(self._line, self._donor, request)
            time.sleep(max(0.0, self._asked_by_ray_at + PART_INTERVAL_S - time.monotonic()))
        self._asked_by_ray_at = time.monotonic()
        return self._donor.request(request)

    def _open_line(self) -> None:
        """Open a line, fetching the donor's address each time because a restart changes it."""
        try:
            address = self._donor.introduce.remote(None).get(_INTRODUCTION_TIMEOUT_S).line
        except CallFailed:
            return  # either the request fails too, or the next one tries again
        line = None
        if address is not None:
            connecting = asyncio.run_coroutine_threadsafe(try_connect(address), shared_loop())
            line = ray_shutdown.wait(connecting, None)
        if line is None:
            self._lines_left = 0
            return
        self._line = line
        self._lines_left -= 1
        weakref.finalize(self, _close, line).atexit = False


class _AnswerByLine[A]:
    """Sends a request over a line that belongs to the shared event loop."""

    def __init__(self, line: Line, donor: Peer, request: Request[A]) -> None:
        future: Future[A] = Future()

        def done(answer: Any, error: Exception | None) -> None:
            with suppress(InvalidStateError):  # `ray_shutdown` has ended the wait
                if error is None:
                    future.set_result(answer)
                else:
                    future.set_exception(error)

        self._line = line
        self._donor = donor
        self._request = request
        self._future = future
        arguments = line, donor.credentials, READ_PART, tuple(request.plain()), done
        shared_loop().call_soon_threadsafe(call_by_line, *arguments)

    def get(self, timeout: float | None = None) -> A:
        """Wait for the response. Raises `CallFailed`, or any error from the request's handler.

        If none arrives over the line, closes it and retries through Ray with the full `timeout`.
        """
        limit_s = LINE_TIMEOUT_S if timeout is None else min(timeout, LINE_TIMEOUT_S)
        with suppress(LineLost):
            try:
                return ray_shutdown.wait(self._future, limit_s)
            except TimeoutError:
                if self._future.done():  # the donor raised this error, or has just responded
                    return self._future.result()
                _close(self._line)
        return self._donor.request(self._request).get(timeout)


def _close(line: Line) -> None:
    with suppress(RuntimeError):  # the loop is closed at program exit
        shared_loop().call_soon_threadsafe(line.close)
