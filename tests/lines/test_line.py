"""Calls by a line, and what strangers can do to a process that accepts lines."""

import asyncio
import os
import pickle
import socket
from typing import Any

import pytest

from paxos_ray import InvalidArgument
from paxos_ray.client.interfaces import CallFailed
from paxos_ray.lines import server as servers
from paxos_ray.lines.connection import SEND_BYTES
from paxos_ray.lines.errors import LineLost
from paxos_ray.lines.handshake import Handshake, new_key
from paxos_ray.lines.line import connect
from paxos_ray.wire.reports import LineAddress
from tests.lines.served_process import HERE, SOON_S, Process, called, served
from tests.support.soon import until_async


def test_results_and_errors_arrive() -> None:
    async def scenario(process: Process, address: LineAddress) -> None:
        line = await connect(address, SOON_S)
        assert set(line.methods) == {"echo", "nothing", "fail", "keep"}
        long = os.urandom(3_000_000)
        assert await asyncio.gather(
            called(line, "echo", b"a\0b"), called(line, "echo", long), called(line, "nothing")
        ) == [b"a\0b", long, None]
        with pytest.raises(InvalidArgument, match="not that"):
            await called(line, "fail", b"ours")
        with pytest.raises(CallFailed, match="ZeroDivisionError: a user's"):
            await called(line, "fail")
        with pytest.raises(KeyError):
            await called(line, "unknown")
        assert await called(line, "echo", b"still there") == b"still there"

    served(scenario)


def test_short_and_long_frames_stay_whole_behind_a_full_socket() -> None:
    async def scenario(process: Process, address: LineAddress) -> None:
        line = await connect(address, SOON_S)
        bodies = [os.urandom(size) for size in (3 * SEND_BYTES, 0, 70_000, 1) * 2]
        assert await asyncio.gather(*(called(line, "echo", body) for body in bodies)) == bodies

    served(scenario)


@pytest.mark.parametrize("by_caller", [False, True])
def test_a_closed_line_loses_its_calls(by_caller: bool) -> None:
    async def scenario(process: Process, address: LineAddress) -> None:
        line = await connect(address, SOON_S)
        waiting = asyncio.ensure_future(called(line, "keep"))
        await called(line, "echo")
        (line if by_caller else process.server).close()
        with pytest.raises(LineLost):
            await waiting
        await line.closed
        assert not line.methods
        with pytest.raises(LineLost, match="is closed"):
            await called(line, "echo")
        process.kept[0](b"too late", None)

    served(scenario)


@pytest.mark.may_log("a response could not be processed: ZeroDivisionError")
def test_an_error_in_the_caller_does_not_close_the_line(caplog: pytest.LogCaptureFixture) -> None:
    async def scenario(process: Process, address: LineAddress) -> None:
        line = await connect(address, SOON_S)
        line.call("echo", b"", lambda *_: 1 // 0)  # type: ignore[arg-type,func-returns-value]
        assert await called(line, "echo", b"next") == b"next"

    served(scenario)
    assert "could not be processed" in caplog.text


def test_lines_work_on_systems_without_abstract_sockets(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("paxos_ray.system.LINUX", False)

    async def scenario(process: Process, address: LineAddress) -> None:
        line = await connect(address, SOON_S)
        assert await called(line, "echo", b"by TCP") == b"by TCP"
        own = line._transport.get_extra_info("socket")
        assert own.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
        assert own.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE) == 60
        assert own.getsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT) == 30_000

    served(scenario)


def test_a_port_in_the_range_is_chosen() -> None:
    async def scenario(process: Process, address: LineAddress) -> None:
        taken = address[1]
        other = Process()
        with pytest.raises(OSError, match="in use"):
            await other.server.listen(HERE, (taken, taken))
        _, port, _ = await other.server.listen(HERE, (taken, taken + 50))
        assert taken < port <= taken + 50
        other.server.close()

    served(scenario)


# -- strangers -------------------------------------------------------------------------------


def test_both_ends_must_have_the_key() -> None:
    key = new_key()
    caller, server = Handshake(key), Handshake(key)
    hello = caller.hello()
    reply = server.reply(hello)
    assert reply is not None
    confirmation = caller.confirm(reply)
    assert confirmation is not None and server.accepts(confirmation)
    assert Handshake(new_key()).reply(hello) is None, "a stranger gets no answer"
    assert Handshake(key).confirm(reply) is None, "an answer to another caller"
    repeated = Handshake(key)
    assert repeated.reply(hello) is not None
    assert not repeated.accepts(confirmation), "what was sent on another line is worth nothing"


async def answered(address: LineAddress, sent: bytes) -> bytes:
    """What the process sends in response to these bytes, until it closes the connection."""
    reader, writer = await asyncio.open_connection(*address[:2])
    received = b""
    try:
        writer.write(sent)
        received = await reader.read()
    except ConnectionError:
        pass
    finally:
        writer.transport.abort()
    return received


class Harm:
    """Unpickling it calls `os.abort`."""

    def __reduce__(self) -> Any:
        return os.abort, ()


@pytest.mark.parametrize(
    "sent",
    [
        b"",
        b"G",
        b"GET / HTTP/1.1\r\n\r\n" * 10,
        Handshake(new_key()).hello(),
        Handshake(new_key()).hello()[:20],
        pickle.dumps(Harm()) * 10,
        bytes(50_000_000),
    ],
    ids=["nothing", "a byte", "http", "a wrong key", "half a proof", "a pickle", "much"],
)
def test_strangers_get_nothing_and_disturb_nobody(
    sent: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(process: Process, address: LineAddress) -> None:
        line = await connect(address, SOON_S)
        monkeypatch.setattr(servers, "HANDSHAKE_TIMEOUT_S", 0.2)
        stranger = asyncio.ensure_future(answered(address, sent))
        while not stranger.done():
            assert await called(line, "echo", b"a call") == b"a call"
            await asyncio.sleep(0.001)
        assert stranger.result() == b""
        assert not process.server.strangers

    served(scenario)


def test_many_strangers_do_not_keep_others_out(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(servers, "MAX_STRANGERS", 3)

    async def scenario(process: Process, address: LineAddress) -> None:
        waiting = [await asyncio.open_connection(*address[:2]) for _ in range(10)]
        line = await connect(address, SOON_S)
        assert await called(line, "echo", b"in") == b"in"
        assert len(process.server.strangers) <= 3
        for _, writer in waiting:
            writer.transport.abort()

    served(scenario)


def test_the_number_of_lines_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(servers, "MAX_LINES", 2)

    async def scenario(process: Process, address: LineAddress) -> None:
        lines = [await connect(address, SOON_S) for _ in range(2)]
        with pytest.raises(ConnectionRefusedError):
            await connect(address, SOON_S)
        lines[0].close()
        await lines[0].closed
        await until_async(lambda: len(process.server.lines) != 2)
        await connect(address, SOON_S)

    served(scenario)


def test_a_caller_does_not_trust_a_process_without_the_key() -> None:
    async def scenario(process: Process, address: LineAddress) -> None:
        with pytest.raises(ConnectionRefusedError):
            await connect((*address[:2], new_key()), SOON_S)

    served(scenario)
