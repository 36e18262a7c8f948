"""The gateway's end of a line, until the caller has proved that it has the secret.

Anyone who can reach the port gets this far, so nothing here unpickles or keeps more than a few
kilobytes. Health probes share the port, and are recognized by their first bytes.
"""

import asyncio
from collections.abc import Callable, Mapping
from typing import NamedTuple, override

from paxos_ray.client.event_loop import set_outcome
from paxos_ray.lines.gateway_protocol import (
    GREETING,
    MARK,
    OLDEST_VERSION,
    RECEPTION,
    VERSION,
    Greeting,
    Reception,
    Verdict,
)
from paxos_ray.lines.handshake import HELLO_BYTES, Handshake
from paxos_ray.lines.paced import PacedLine
from paxos_ray.lines.parts import PartedFrames
from paxos_ray.lines.server import LineMethod, LineServer

_MAX_PROBE_BYTES = 8_192
_PROBE_METHODS = b"GET ", b"HEAD "
_FLUSH_TIMEOUT_S = 1.0


class Admission(NamedTuple):
    """What a gateway requires of new connections."""

    island_digest: bytes
    key: bytes
    needs_tls: bool
    vacancy: Callable[[], Verdict]
    """Returns whether the gateway takes another client now."""
    is_ready: Callable[[], bool]


class GreetedLine(PacedLine):
    """Serves `methods` to a caller that passes the `admission`, and responds to probes."""

    def __init__(self, methods: Mapping[str, LineMethod], admission: Admission) -> None:
        super().__init__(LineServer(methods, admission.key))
        self.admitted: asyncio.Future[bool] = asyncio.get_running_loop().create_future()
        """Done with True once the caller has authenticated, or with False if the line closes."""
        self._admission = admission
        self._first_bytes: bytes | None = b""  # None once the greeting was accepted
        self._parts: PartedFrames | None = None  # None until the client is admitted

    def finish(self) -> None:
        """Close the line, giving the caller a moment to receive what was already sent."""
        if not self._transport.is_closing():
            if self._parts is not None:
                self._parts.send_parts(ignores_window=True)
            self._transport.close()
            asyncio.get_running_loop().call_later(_FLUSH_TIMEOUT_S, self.close)

    @override
    def data_received(self, data: bytes) -> None:
        if self._transport.is_closing():
            return
        if self._first_bytes is not None:
            self._first_bytes += data
            self._greet(self._first_bytes)
        else:
            super().data_received(data)

    @override
    def connection_lost(self, error: Exception | None, /) -> None:
        super().connection_lost(error)
        set_outcome(self.admitted, False, None)

    @override
    def _continue_handshake(self, handshake: Handshake) -> bool:
        is_admitted = super()._continue_handshake(handshake)
        if is_admitted:
            set_outcome(self.admitted, True, None)
            self._frames = self._parts = PartedFrames(super()._send)
        return is_admitted

    def _greet(self, received: bytes) -> None:
        if received.startswith(_PROBE_METHODS):
            if b"\r\n\r\n" in received or len(received) > _MAX_PROBE_BYTES:
                self._answer_probe(received.split(b" ", 2)[1].partition(b"?")[0])
        elif len(received) >= len(MARK) and not received.startswith(MARK):
            self._reject(Verdict.OLD_VERSION)  # any reception makes a TLS client fail quickly
        elif len(received) >= GREETING.size + HELLO_BYTES:
            hello = received[GREETING.size :]
            greeting = Greeting._make(GREETING.unpack_from(received))
            verdict = self._judge(greeting, hello)
            if verdict is Verdict.ACCEPTED:
                self._first_bytes = None
                self._transport.write(RECEPTION.pack(*Reception(MARK, VERSION, verdict)))
                super().data_received(hello)
            else:
                self._reject(verdict)

    def _judge(self, greeting: Greeting, hello: bytes) -> Verdict:
        admission = self._admission
        if greeting.version < OLDEST_VERSION:
            return Verdict.OLD_VERSION
        if admission.needs_tls and self._transport.get_extra_info("ssl_object") is None:
            return Verdict.TLS_NEEDED
        if greeting.island != admission.island_digest:
            return Verdict.OTHER_ISLAND
        if len(hello) != HELLO_BYTES or Handshake(admission.key).reply(hello) is None:
            return Verdict.WRONG_SECRET
        return admission.vacancy()

    def _reject(self, verdict: Verdict) -> None:
        self._transport.write(RECEPTION.pack(*Reception(MARK, VERSION, verdict)))
        self.finish()

    def _answer_probe(self, path: bytes) -> None:
        status = b"404 Not Found"
        if path == b"/livez" or (path == b"/readyz" and self._admission.is_ready()):
            status = b"200 OK"
        elif path == b"/readyz":
            status = b"503 Service Unavailable"
        headers = b"Content-Length: 0\r\nCache-Control: no-store\r\nConnection: close"
        self._transport.write(b"HTTP/1.1 %s\r\n%s\r\n\r\n" % (status, headers))
        self.finish()
