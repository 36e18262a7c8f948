"""Lines use the certificates of Ray, if Ray uses TLS. The test certificates are in `certificates`:
two authorities, with a certificate of each for 127.0.0.1."""

import asyncio
import contextlib
import ssl
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
import uvloop

from paxos_ray.lines import server as servers
from paxos_ray.lines import tls
from paxos_ray.lines.line import connect
from paxos_ray.lines.server import LineServer
from tests.support.soon import until_async

FILES = Path(__file__).parent / "certificates"
HERE, SOON_S = "127.0.0.1", 30.0


@pytest.fixture
def use(monkeypatch: pytest.MonkeyPatch) -> Iterator[Callable[[str | None], None]]:
    """Has new lines of this process use these certificates, or none."""

    def use(whose: str | None) -> None:
        tls._context.cache_clear()
        monkeypatch.setenv("RAY_USE_TLS", "0" if whose is None else "1")
        for part, file in (("SERVER_CERT", "certificate"), ("SERVER_KEY", "key")):
            monkeypatch.setenv(f"RAY_TLS_{part}", str(FILES / f"{whose}-{file}.pem"))
        monkeypatch.setenv("RAY_TLS_CA_CERT", str(FILES / f"{whose}-authority.pem"))

    yield use
    tls._context.cache_clear()


@pytest.mark.parametrize("run", [asyncio.run, uvloop.run])
def test_both_ends_check_the_certificate_of_the_other(
    use: Callable[[str | None], None], run: Callable[..., None]
) -> None:
    async def scenario() -> None:
        use("own")
        server = LineServer({"echo": lambda argument, answer: answer(argument, None)})
        address = await server.listen(HERE)
        line = await connect(address, SOON_S)
        answered: asyncio.Future[bytes | None] = asyncio.get_running_loop().create_future()
        long = bytes(range(256)) * 10_000
        line.call("echo", long, lambda result, error: answered.set_result(result))
        assert await answered == long
        line.close()
        for stranger in ("other", None):  # it has the key of the line, but no such certificate
            use(stranger)
            with pytest.raises((ssl.SSLError, ConnectionError, TimeoutError)):
                await connect(address, 3.0)
        server.close()

    run(scenario())


class Strangers:
    """A server, and connections to it that prove nothing. All are closed at the end."""

    async def __aenter__(self) -> Strangers:
        self.server = LineServer({"echo": lambda argument, answer: answer(argument, None)})
        self.address = await self.server.listen(HERE)
        self._writers: list[asyncio.StreamWriter] = []
        return self

    async def __aexit__(self, *_: object) -> None:
        self.server.close()
        for writer in self._writers:
            writer.transport.abort()
        # uvloop cannot be closed during a handshake.
        await until_async(lambda: len(asyncio.all_tasks()) == 1)

    async def open(self, sent: bytes = b"", **options: Any) -> asyncio.StreamReader:
        reader, writer = await asyncio.open_connection(*self.address[:2], **options)
        self._writers.append(writer)
        writer.write(sent)
        return reader


async def await_closed(*readers: asyncio.StreamReader) -> None:
    """Wait until the server closes these connections: not as long as the 60 s that event loops give
    a handshake by default."""
    async with asyncio.timeout(SOON_S):
        for reader in readers:
            with contextlib.suppress(ConnectionError):
                await reader.read()


@pytest.mark.parametrize("run", [asyncio.run, uvloop.run])
def test_a_stranger_is_closed_at_any_stage_of_the_handshake(
    use: Callable[[str | None], None], run: Callable[..., None], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(servers, "HANDSHAKE_TIMEOUT_S", 0.2)
    use("own")

    async def scenario() -> None:
        async with Strangers() as strangers:
            await await_closed(await strangers.open(), await strangers.open(b"\x16\x03\x01"))
            with contextlib.suppress(ConnectionError):  # on a slow machine, its time is up earlier
                await await_closed(await strangers.open(ssl=tls.client_context()))

    run(scenario())


@pytest.mark.parametrize("run", [asyncio.run, uvloop.run])
def test_unfinished_handshakes_count_as_strangers(
    use: Callable[[str | None], None], run: Callable[..., None], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(servers, "MAX_STRANGERS", 3)
    monkeypatch.setattr(servers, "HANDSHAKE_TIMEOUT_S", 10 * SOON_S)
    use("own")

    async def scenario() -> None:
        async with Strangers() as strangers:
            waiting = [await strangers.open() for _ in range(10)]
            (await connect(strangers.address, SOON_S)).close()
            await await_closed(*waiting[:8])
            assert len(strangers.server.strangers) == 2
            strangers.server.close()
            await await_closed(*waiting[8:])

    run(scenario())


def test_a_missing_setting_is_named(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("RAY_USE_TLS", "1")
    monkeypatch.delenv("RAY_TLS_SERVER_CERT", raising=False)
    with pytest.raises(OSError, match="RAY_TLS_SERVER_CERT"):
        tls.client_context()
