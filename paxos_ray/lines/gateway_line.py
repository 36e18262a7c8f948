"""The client's end of a line to a gateway."""

import asyncio
import ssl
from collections.abc import Callable, Hashable
from functools import partial
from typing import cast, override

from paxos_ray.lines.gateway_protocol import (
    GREETING,
    HEARTBEAT_INTERVAL_S,
    MARK,
    OLDEST_VERSION,
    RECEPTION,
    VERSION,
    Greeting,
    PartedFrames,
    Reception,
    Verdict,
    key_of,
    name_digest,
)
from paxos_ray.lines.line import Done, Line
from paxos_ray.wire.addresses import Endpoint
from paxos_ray.wire.errors import NotAdmitted, UnknownIsland, UpgradeNeeded, WrongSecret
from paxos_ray.wire.signing import WHITESPACE_ADVICE, Credentials

CONNECT_TIMEOUT_S = 3.0
"""How long a gateway has to accept a connection and finish both handshakes."""

MAX_MISSED_HEARTBEATS = 6
"""Heartbeats are counted instead of timed, so that a pause of this process counts only once."""

_DATE_ERRORS = 9, 10  # OpenSSL's X509_V_ERR_CERT_NOT_YET_VALID and X509_V_ERR_CERT_HAS_EXPIRED
_HOSTNAME_MISMATCH = 62  # OpenSSL's X509_V_ERR_HOSTNAME_MISMATCH
_PROXY_ADVICE = (
    "If a proxy or load balancer is in front of the gateway, turn off its PROXY protocol"
)


class GatewayLine(Line):
    """A line that greets a gateway, and closes when the gateway falls silent."""

    def __init__(self, island: str, endpoint: Endpoint, credentials: Credentials) -> None:
        super().__init__((endpoint.host, endpoint.port, key_of(credentials)))
        self.failure: Exception = ConnectionError("it closed the connection")
        """Why the line was closed, if that happened before it was ready."""
        self.on_heartbeat: Callable[[float], None] = lambda silent_s: None
        """Receives for how many seconds the island's worker has been silent."""
        self._island = island
        self._parts: PartedFrames | None = None  # None until the gateway has accepted it
        self._lane: Hashable = None  # of the call that is being sent
        self._endpoint = endpoint
        self._reception: bytes | None = b""  # None once the gateway has accepted the greeting
        self._missed_heartbeats = 0

    def call_in_lane(self, lane: Hashable, method: str, argument: bytes, done: Done) -> None:
        """Make a call that other calls can pass, unless they are in the same lane."""
        self._lane = lane
        try:
            self.call(method, argument, done)
        finally:
            self._lane = None

    @property
    def is_receiving(self) -> bool:
        """Whether a large response is arriving."""
        return bool(self.methods and self._parts is not None and self._parts.incoming)

    @override
    def _send(self, number: int, kind: int, body: bytes | memoryview, name: bytes = b"") -> None:
        if self._parts is None or self._lane is None:
            super()._send(number, kind, body, name)
        else:
            self._parts.send(self._lane, number, kind, body, name)

    @override
    def _on_unrequested(self, body: bytes) -> None:
        self.on_heartbeat(float(body or 0))

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        greeting = Greeting(MARK, VERSION, name_digest(self._island))
        cast(asyncio.Transport, transport).write(GREETING.pack(*greeting))
        super().connection_made(transport)
        self._expect_heartbeat()

    @override
    def data_received(self, data: bytes) -> None:
        self._missed_heartbeats = 0
        if self._reception is not None:
            self._reception += data
            if len(self._reception) < RECEPTION.size:
                return
            reception = Reception._make(RECEPTION.unpack_from(self._reception))
            refusal = self._refusal_in(reception)
            if refusal is not None:
                self.failure = refusal
                self.close()
                return
            data = self._reception[RECEPTION.size :]
            self._reception = None
            self._frames = self._parts = PartedFrames(super()._send)
        if not self._transport.is_closing():
            super().data_received(data)

    @override
    def _reject_peer(self) -> None:
        self.failure = WrongSecret(f"the server at {self._endpoint} does not have the secret")
        super()._reject_peer()

    def _expect_heartbeat(self) -> None:
        self._missed_heartbeats += 1
        if self._missed_heartbeats > MAX_MISSED_HEARTBEATS and self.methods:
            self.close()
        elif not self.closed.done():
            self._loop.call_later(HEARTBEAT_INTERVAL_S, self._expect_heartbeat)

    def _refusal_in(self, reception: Reception) -> Exception | None:
        gateway = f"the gateway at {self._endpoint}"
        if reception.mark != MARK:
            return NotAdmitted(f"the server at {self._endpoint} is not a gateway: check the port")
        if reception.verdict == Verdict.OLD_VERSION and reception.version <= VERSION:
            # This process cannot be too old. Gateways also respond like this to other protocols.
            return NotAdmitted(f"{gateway} received an altered greeting. {_PROXY_ADVICE}")
        if reception.version < OLDEST_VERSION or reception.verdict == Verdict.OLD_VERSION:
            older = "the gateway" if reception.version < VERSION else "this process"
            return UpgradeNeeded(
                f"{gateway} uses protocol version {reception.version}, and this process uses "
                f"version {VERSION}: install a newer paxos_ray for {older}"
            )
        refusals: dict[int, Exception | None] = {
            Verdict.ACCEPTED: None,
            Verdict.TLS_NEEDED: NotAdmitted(f"{gateway} uses TLS: remove ?tls=off from its URL"),
            Verdict.OTHER_ISLAND: UnknownIsland(
                f"{gateway} serves another island than {self._island!r}: check the name and port"
            ),
            Verdict.WRONG_SECRET: WrongSecret(
                f"{gateway} rejected the secret: pass the one that it was started with. "
                f"{WHITESPACE_ADVICE}"
            ),
            Verdict.FULL: ConnectionError("it has reached its --max-connections"),
            Verdict.STOPPING: ConnectionError("it is stopping"),
        }
        return refusals.get(reception.verdict, ConnectionError("it rejected the connection"))


async def connect_to_gateway(
    island: str, endpoint: Endpoint, ip: str, credentials: Credentials, tls: ssl.SSLContext | None
) -> GatewayLine:
    """Open a line to one of the IP addresses of `endpoint`.

    Raises `OSError` if another attempt may succeed. Raises `NotAdmitted`, `UnknownIsland` or
    `UpgradeNeeded` if the configuration is wrong.
    """
    line = GatewayLine(island, endpoint, credentials)
    try:
        async with asyncio.timeout(CONNECT_TIMEOUT_S):
            await _open(line, endpoint, ip, tls)
            try:
                await line.ready
            except BaseException:
                line.close()
                raise
    except ssl.SSLCertVerificationError as error:
        advice = (
            "Check this machine's clock, and the dates of the certificate and its issuers"
            if error.verify_code in _DATE_ERRORS
            else "Use a host name that it lists, and add ?ca=FILE to the URL if a private "
            "authority issued it"
        )
        raise NotAdmitted(
            f"the certificate of the gateway at {endpoint} is not trusted: "
            f"{error.verify_message.rstrip('.')}. {advice}"
        ) from None
    except ssl.SSLError as error:
        if isinstance(error, ssl.SSLEOFError | ssl.SSLZeroReturnError | ssl.SSLSyscallError):
            raise line.failure from None
        raise NotAdmitted(
            f"the server at {endpoint} did not complete the TLS handshake ({error.reason}): check "
            "the port. If it is a gateway without a certificate, add ?tls=off to the URL. "
            f"{_PROXY_ADVICE}"
        ) from None
    except TimeoutError:
        raise TimeoutError("it did not respond") from None
    except ConnectionRefusedError:
        raise ConnectionRefusedError("nothing listens on that port") from None
    except ConnectionResetError:
        raise line.failure from None
    if not line.methods:
        raise line.failure
    return line


async def _open(line: Line, endpoint: Endpoint, ip: str, tls: ssl.SSLContext | None) -> None:
    """Connect `line`. A certificate may list a name that ends with a dot with or without it."""
    loop, name = asyncio.get_running_loop(), endpoint.host
    connect = partial(loop.create_connection, lambda: line, ip, endpoint.port, ssl=tls)
    try:
        await connect(server_hostname=None if tls is None else name.removesuffix("."))
    except ssl.SSLCertVerificationError as error:
        if error.verify_code != _HOSTNAME_MISMATCH or not name.endswith("."):
            raise
        await connect(server_hostname=name)
