"""One client's connection to a gateway: its admission, what it may ask for, and its limits."""

import asyncio
import pickle
from collections import deque
from collections.abc import Callable, Hashable, Mapping
from functools import partial
from typing import Any, NamedTuple, override

from paxos_ray.client.event_loop import set_outcome
from paxos_ray.client.interfaces import CallFailed
from paxos_ray.embedding.command_calls import (
    ATTACH,
    CALL,
    GROUP_STAGE,
    STAGE,
    WRITE_STAGED,
    Request,
    lane_of,
)
from paxos_ray.gateway.upstream import Channel, Upstream
from paxos_ray.lines.frames import NOTHING
from paxos_ray.lines.gateway_protocol import (
    GREETING,
    MARK,
    MAX_MESSAGE_BYTES,
    OLDEST_VERSION,
    RECEPTION,
    VERSION,
    Greeting,
    PartedFrames,
    Reception,
    Verdict,
)
from paxos_ray.lines.handshake import HELLO_BYTES, Handshake
from paxos_ray.lines.server import LineMethod, LineServer, PacedLine, Respond
from paxos_ray.local.server import Done, outcome_of
from paxos_ray.retry import spawn
from paxos_ray.wire import calls, requests
from paxos_ray.wire.errors import InvalidArgument
from paxos_ray.wire.large_values import PIECE_BYTES

MAX_CALLS = 1_024
MAX_CALL_BYTES = 128 << 20
"""With this many calls or bytes in flight, the gateway stops reading from the connection."""

MAX_PIECES = 4
"""How many pieces of large values are fetched at a time, since a small call returns megabytes."""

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
    """The gateway's end of a line, until the caller has proved that it has the secret.

    Anyone who can reach the port gets this far, so nothing here unpickles or keeps more than a few
    kilobytes. Health probes share the port, and are recognized by their first bytes.
    A caller that passes the `admission` is served `methods`.
    """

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


class Connection(GreetedLine):
    """Forwards a client's calls. Closing it has no effect on the client's session."""

    def __init__(self, upstream: Upstream, admission: Admission) -> None:
        methods = {ATTACH: self._attach, CALL: self._serve, GROUP_STAGE: self._report_stage}
        methods |= {STAGE: self._stage, WRITE_STAGED: self._write_staged}
        super().__init__(methods, admission)
        self.closed: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._upstream = upstream
        self._has_attached = False
        self._channel: Channel | None = None
        self._channel_closed: asyncio.Future[None] | None = None
        self._calls = 0
        self._call_bytes = 0
        self._long_polls = 0
        self._is_full = False
        self._is_draining = False
        self._is_writable = True
        self._pieces = 0
        self._waiting_pieces: deque[tuple[Request, Done]] = deque()
        self._staged: bytes | None = None
        self._lane: Hashable = None  # of the response that is being sent

    def send_heartbeat(self) -> None:
        """Show the client that the gateway is alive, unless it has other data to receive."""
        if not self._transport.is_closing() and not self._transport.get_write_buffer_size():
            silent_s = self._upstream.silent_s
            self._send(0, NOTHING, b"%.1f" % silent_s if silent_s else b"")

    def drain(self) -> None:
        """Take no more calls, and close once those in flight have their responses."""
        self._is_draining = True
        self.pause()
        self._check_load()

    @override
    def data_received(self, data: bytes) -> None:
        try:
            super().data_received(data)
        except ValueError:  # a malformed `HELLO` frame, or a stray receipt
            self.close()
        if self._frames.expected_bytes > MAX_MESSAGE_BYTES:
            self.close()
        elif self._waiting_pieces:  # a receipt may have made space for them
            self._fetch_pieces()

    @override
    def connection_lost(self, error: Exception | None, /) -> None:
        super().connection_lost(error)
        self.closed.set_result(None)
        self._waiting_pieces.clear()
        if self._channel is not None and self._channel_closed is not None:
            self._channel_closed.remove_done_callback(self._on_island_lost)
            self._channel.close()

    @override
    def pause_writing(self) -> None:
        self._is_writable = False
        super().pause_writing()

    @override
    def resume_writing(self) -> None:
        self._is_writable = True
        self._fetch_pieces()
        super().resume_writing()

    @override
    def _respond(self, number: int, result: bytes | None, error: BaseException | None) -> None:
        if self._transport.is_closing():
            return
        if self._transport.get_write_buffer_size() > MAX_MESSAGE_BYTES:
            self.close()  # the client is not reading, and will ask again if it wakes up
        else:
            super()._respond(number, result, error)

    @override
    def _send(self, number: int, kind: int, body: bytes | memoryview, name: bytes = b"") -> None:
        if self._parts is None:
            super()._send(number, kind, body, name)
            return
        if self._parts.unsent_bytes > MAX_MESSAGE_BYTES // 2:
            self._parts.send_parts(ignores_window=True)  # a full transport stops further calls
        self._parts.send(number if self._lane is None else self._lane, number, kind, body, name)

    def _attach(self, _: bytes, respond: Respond) -> None:
        async def attach() -> None:
            try:
                channel = await self._upstream.open_channel()
            except CallFailed as error:
                respond(None, error)
                self.finish()
                return
            if self.closed.done():
                channel.close()
                return
            self._channel = channel
            self._channel_closed = channel.closed
            channel.closed.add_done_callback(self._on_island_lost)
            respond(pickle.dumps(channel.welcome._asdict()), None)

        if self._has_attached:
            raise InvalidArgument("this connection has already attached")
        self._has_attached = True
        spawn(attach())

    def _on_island_lost(self, _: object) -> None:
        self.finish()

    def _attached_channel(self) -> Channel:
        if self._channel is None:
            raise InvalidArgument("a connection must attach before its first call")
        return self._channel

    def _report_stage(self, pickled: bytes, respond: Respond) -> None:
        self._attached_channel().ask_stage(pickled, respond)

    def _serve(self, pickled: bytes, respond: Respond) -> None:
        self._forward(Request._make(pickle.loads(pickled)), len(pickled), respond)

    def _stage(self, tail: bytes, respond: Respond) -> None:
        self._staged = tail
        respond(None, None)

    def _write_staged(self, head: bytes, respond: Respond) -> None:
        if self._staged is None:
            raise InvalidArgument("this connection has staged no write")
        body, self._staged = head + self._staged, None
        self._forward(Request.of(calls.write(body)), len(body), respond)

    def _forward(self, request: Request, size: int, respond: Respond) -> None:
        channel = self._attached_channel()
        method = calls.METHODS.get(request.method)
        if method is None or not method.is_forwarded:
            _check_request(request)
        is_poll = method is not None and method.is_long_poll

        def done(result: Any, error: Exception | None) -> None:
            self._lane = lane_of(request)
            respond(*outcome_of(pickle.dumps, (result, error)))
            self._lane = None
            self._calls -= 1
            self._call_bytes -= size
            self._long_polls -= is_poll
            if self._is_full or self._is_draining:
                self._check_load()

        self._calls += 1
        self._call_bytes += size
        self._long_polls += is_poll
        if method is calls.read_piece:
            self._waiting_pieces.append((request, done))
            self._fetch_pieces()
        else:
            _send(channel, request, done)
        self._check_load()

    def _check_load(self) -> None:
        was_full = self._is_full
        self._is_full = self._calls >= MAX_CALLS or self._call_bytes >= MAX_CALL_BYTES
        if self._is_full and not was_full:
            self.pause()
        elif was_full and not self._is_full:
            self.resume()
        if self._is_draining and self._calls == self._long_polls:
            self.finish()

    def _fetch_pieces(self) -> None:
        while self._waiting_pieces and self._is_writable and self._pieces < MAX_PIECES:
            if self._parts is not None and self._parts.unsent_bytes > PIECE_BYTES:
                return
            request, done = self._waiting_pieces.popleft()
            self._pieces += 1
            _send(self._attached_channel(), request, partial(self._on_piece, done))

    def _on_piece(self, done: Done, result: Any, error: Exception | None) -> None:
        done(result, error)
        self._pieces -= 1
        self._fetch_pieces()


def _send(channel: Channel, request: Request, done: Done) -> None:
    try:
        channel.send(request, done)
    except Exception as error:  # noqa: BLE001 - the arguments are malformed, which the client is told
        done(None, CallFailed(f"{type(error).__name__}: {error}"))


def _check_request(request: Request) -> None:
    """Raise `InvalidArgument` or `UpgradeNeeded` unless this is a request that clients may send."""
    name = request.method
    if name == requests.REQUEST:
        parsed = requests.parse_request(*request.arguments)
        if parsed.is_forwarded:
            return
        name = type(parsed).__name__
    raise InvalidArgument(
        f"a gateway does not forward {name}: do that on the island's Ray cluster, or in the "
        "program that embeds it"
    )
