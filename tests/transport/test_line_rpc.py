"""Calls of actors by lines are signed, and have the same results and errors as by Ray."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from paxos_ray import SecretNeeded, WrongSecret
from paxos_ray.lines.line import connect
from paxos_ray.lines.server import LineServer, Respond
from paxos_ray.transport.line_rpc import ServedMethod, call_by_line, line_methods
from paxos_ray.wire.codec import seal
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
    table: dict[str, Any] = {
        "add": add,
        "thread": ServedMethod(thread, pool=ThreadPoolExecutor(1, "own")),
        "write": write,
        "double": double,
    }
    server = LineServer(line_methods(served, table))
    line = await connect(await server.listen("127.0.0.1"), SOON_S)
    futures: list[asyncio.Future[Any]] = []
    calls = {"add": (2, 3), "write": (b"body",), "thread": (), "double": (4,)}
    for method, arguments in calls.items():
        future = asyncio.get_running_loop().create_future()
        futures.append(future)
        call_by_line(
            line, caller, method, arguments, lambda *outcome, to=future: to.set_result(outcome)
        )
    outcomes = [await future for future in futures]
    server.close()
    return [result if error is None else type(error) for result, error in outcomes]


@pytest.mark.parametrize("credentials", [NO_SECRET, SECRET])
def test_results_arrive(credentials: Credentials) -> None:
    assert asyncio.run(results(credentials, credentials)) == [5, b"bodybody", "own_0", 8]


def test_a_caller_without_the_secret_is_rejected() -> None:
    assert asyncio.run(results(NO_SECRET, SECRET)) == [SecretNeeded] * 4
    assert asyncio.run(results(SECRET, NO_SECRET)) == [WrongSecret] * 4
    other = Credentials(b"o" * 32, "rome")
    assert asyncio.run(results(other, SECRET)) == [WrongSecret] * 4


def test_the_follow_up_of_a_method_runs_after_its_response() -> None:
    steps: list[str] = []
    served = ServedMethod(lambda: steps.append("call"), then=lambda: steps.append("then"))
    method = line_methods(NO_SECRET, {"turn": served})["turn"]
    method(NO_SECRET.sign("turn>", seal(())), lambda *_: steps.append("answer"))
    assert steps == ["call", "answer", "then"]
