"""Calls of actors by lines are signed, and have the same results and errors as by Ray."""

from __future__ import annotations

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from paxos_ray import SecretNeeded, WrongSecret
from paxos_ray.lines.line import connect
from paxos_ray.lines.server import LineServer, Respond
from paxos_ray.transport.line_rpc import (
    awaited_by_line,
    call_by,
    called_by_line,
    in_thread_of,
    passed_by_line,
)
from paxos_ray.wire.signing import NO_SECRET, Credentials

SOON_S = 30.0
SECRET = Credentials(b"k" * 32, "rome")


def add(one: int, other: int) -> int:
    return one + other


def thread() -> str:
    return threading.current_thread().name


async def double(number: int) -> int:
    await asyncio.sleep(0)
    return 2 * number


def write(body: bytes, answer: Respond) -> None:
    answer(body * 2, None)


async def results(caller: Credentials, served: Credentials) -> list[Any]:
    """The results of four calls, or their errors."""
    methods = {
        "add": called_by_line(served, "add", add),
        "thread": in_thread_of(
            ThreadPoolExecutor(1, "own"), called_by_line(served, "thread", thread)
        ),
        "write": passed_by_line(served, "write", write),
        "double": awaited_by_line(served, "double", double),
    }
    server = LineServer(methods)
    line = await connect(await server.listen("127.0.0.1"), SOON_S)
    told: list[asyncio.Future[Any]] = []
    calls = {"add": (2, 3), "write": (b"body",), "thread": (), "double": (4,)}
    for method, arguments in calls.items():
        future = asyncio.get_running_loop().create_future()
        told.append(future)
        call_by(line, caller, method, arguments, lambda *said, to=future: to.set_result(said))
    said = [await future for future in told]
    server.close()
    return [result if error is None else type(error) for result, error in said]


@pytest.mark.parametrize("credentials", [NO_SECRET, SECRET])
def test_results_arrive(credentials: Credentials) -> None:
    assert asyncio.run(results(credentials, credentials)) == [5, b"bodybody", "own_0", 8]


def test_a_caller_without_the_secret_is_refused() -> None:
    assert asyncio.run(results(NO_SECRET, SECRET)) == [SecretNeeded] * 4
    assert asyncio.run(results(SECRET, NO_SECRET)) == [WrongSecret] * 4
    other = Credentials(b"o" * 32, "rome")
    assert asyncio.run(results(other, SECRET)) == [WrongSecret] * 4
