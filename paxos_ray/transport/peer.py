"""The single way to call an island's actor: over a line if possible, otherwise through Ray.

Each kind of caller opens and reopens the line in its own way, and passes it to `Peer.using`:

- Client to coordinator and deputy: `relay_lines`.
- Client to citizen: `citizens`.
- Relay to citizen: `coordinator.relaying.lines`.
"""

import contextlib
from collections.abc import Awaitable, Callable, Generator, Iterator
from concurrent.futures import Future, InvalidStateError
from functools import partial
from types import SimpleNamespace
from typing import Any, override

import ray
from ray.exceptions import RayError

from paxos_ray.client.interfaces import NoAnswer
from paxos_ray.lines.line import Line, connect
from paxos_ray.retry import spawn
from paxos_ray.transport import ray_client, ray_shutdown
from paxos_ray.transport.line_rpc import Done, call_by_line
from paxos_ray.transport.ray_calls import call_ray
from paxos_ray.transport.rpc import ANSWER, credentials_for, pack, pack_request, translate_error
from paxos_ray.wire.codec import unseal, version_of
from paxos_ray.wire.errors import TimedOut
from paxos_ray.wire.fields import BASELINE_VERSION
from paxos_ray.wire.reports import LineAddress
from paxos_ray.wire.requests import REQUEST, Request, parse_request, unknown_request_error
from paxos_ray.wire.signing import Credentials

CONNECT_TIMEOUT_S = 2.0
"""The timeout for opening a line."""


class Peer:
    """A proxy for an actor with signed methods. See `rpc`.

    `peer.method.remote(…)` calls the actor through Ray from any thread and returns a `PendingCall`.
    On an event loop, `ask` and `submit` prefer the line. `request` sends a request, always through
    Ray.
    """

    def __init__(self, actor: Any, credentials: Credentials) -> None:
        self.actor = actor
        self.credentials = credentials
        self.version = BASELINE_VERSION
        """The highest message version that both sides are known to support."""
        self.line: Line | None = None
        """The open line, if any. See `using`."""

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_"):
            return getattr(self.actor, name)
        remote = getattr(self.actor, name).remote
        method = SimpleNamespace(remote=partial(self._call, name, remote), unsigned=remote)
        setattr(self, name, method)  # cached: Ray makes a new object for each access
        return method

    def _call(self, method: str, remote: Callable[..., Any], *arguments: Any) -> PendingCall:
        """Call a method through Ray. May raise `RayNotInitialised`."""
        signed = pack(self.credentials, method, arguments, self.version)
        return PendingCall(call_ray(remote, signed), self, method)

    def call_with(self, method: str, arguments: tuple[Any, ...], *unsigned: Any) -> PendingCall:
        """Call a method through Ray, which must see the object references in `unsigned`."""
        signed = pack(self.credentials, method, arguments)
        return PendingCall(
            call_ray(getattr(self, method).unsigned, signed, *unsigned), self, method
        )

    def request[A](self, request: Request[A]) -> PendingRequest[A]:
        """Send a request from any thread. May raise `RayNotInitialised`."""
        return PendingRequest(self, request)

    def ask(self, method: str, arguments: tuple[Any, ...], done: Done) -> None:
        """Call a method like `submit`, translating Ray errors to `client.interfaces` errors."""

        def answered(result: Any, error: Exception | None) -> None:
            done(result, None if error is None else translate_error(error))

        self.submit(method, arguments, answered)

    def submit(self, method: str, arguments: tuple[Any, ...], done: Done) -> None:
        """Call a method from an event loop.

        Uses the line if it serves the method, and Ray otherwise. `done` later receives the result
        or the untranslated error.
        """
        line = self.line
        if line is not None and method in line.methods:
            call_by_line(line, self.credentials, method, arguments, done)
        else:
            self._submit_without_line(method, arguments, done)

    def _submit_without_line(self, method: str, arguments: tuple[Any, ...], done: Done) -> None:
        spawn(forward_outcome(self._by_ray(method, arguments), done))

    async def _by_ray(self, method: str, arguments: tuple[Any, ...]) -> Any:
        if method == REQUEST:
            return await self.request(parse_request(*arguments))
        if method != "receive":
            return await getattr(self, method).remote(*arguments)
        # A request from one citizen to another is forwarded unchanged.
        signed = self.credentials.sign("receive>", *arguments)
        reply = await call_ray(self.receive.unsigned, signed)
        return None if reply is None else bytes(self.credentials.verify("receive<", reply))

    @contextlib.contextmanager
    def using(self, line: Line) -> Iterator[None]:
        """Send calls over `line` until the block ends, and then close it."""
        self.line = line
        try:
            yield
        finally:
            self.line = None
            line.close()


async def try_connect(address: LineAddress) -> Line | None:
    """Open a line to `address`, or return None if the attempt fails."""
    try:
        return await connect(address, CONNECT_TIMEOUT_S)
    except OSError:
        return None


class PendingCall:
    """An in-flight call, which supports both `await` and blocking waits.

    Waiting raises `NotAdmitted` if the call was rejected or the island did not sign the response.
    """

    __slots__ = ("_method", "_peer", "reference")

    def __init__(self, reference: Any, peer: Peer, method: str) -> None:
        self.reference = reference
        self._peer = peer
        self._method = method

    def __await__(self) -> Generator[Any, None, Any]:
        return self.read((yield from call_ray(self._await)))

    def _await(self) -> Any:
        return ray_client.cancellable(self.reference).__await__()

    def get(self, timeout: float | None = None) -> Any:
        """Wait for the result with `ray.get`, which releases a worker's CPUs while it blocks."""
        try:
            return self.read(call_ray(ray.get, self.reference, timeout=timeout))
        except RayError as error:
            raise translate_error(error) from None

    def wait(self, timeout_s: float | None = None) -> Any:
        """Wait for the result. See `client.interfaces.RemoteCall`.

        The thread does not block inside Ray, so the program can exit in the meantime. See
        `ray_shutdown`.
        """
        try:
            return ray_shutdown.wait(self.future(), timeout_s)
        except TimeoutError as error:
            raise error if isinstance(error, TimedOut) else NoAnswer("no answer") from None

    def future(self) -> Future[Any]:
        """See `client.interfaces.RemoteCall`."""
        future: Future[Any] = Future()

        def forward(done: Future[Any]) -> None:
            error = done.exception()
            if error is None:
                try:
                    result = self.read(done.result())
                except Exception as refused:  # noqa: BLE001 - must reach the caller
                    error = refused
            with contextlib.suppress(InvalidStateError):  # it was cancelled
                if error is None:
                    future.set_result(result)
                else:
                    future.set_exception(translate_error(error))

        call_ray(self.reference.future).add_done_callback(forward)
        return future

    def read(self, signed: object) -> Any:
        """Verify a response and return its result. May raise `NotAdmitted`."""
        peer, method = self._peer, self._method
        sealed = credentials_for(peer.credentials, method).verify(method + "<", signed)
        result = unseal(sealed)
        peer.version = max(peer.version, version_of(sealed))
        return result


class UnsignedCall(PendingCall):
    """A call with an unsigned response. The caller verifies what it contains or refers to."""

    __slots__ = ()

    @override
    def read(self, signed: object) -> Any:
        return signed


class PendingRequest[A]:
    """An in-flight request, which can be awaited or waited for like a `PendingCall`.

    Waiting also raises `UpgradeNeeded` if the actor does not recognize the request.
    """

    def __init__(self, peer: Peer, request: Request[A]) -> None:
        self._request = request
        signed = pack_request(peer.credentials, request, peer.version)
        reference = call_ray(getattr(peer, request.entry).unsigned, signed)
        call_type = UnsignedCall if request.has_references else PendingCall
        self._call = call_type(reference, peer, request.entry)

    def __await__(self) -> Generator[Any, None, A]:
        return self._answer_in((yield from self._call.__await__()))

    def get(self, timeout: float | None = None) -> A:
        """See `PendingCall.get`."""
        return self._answer_in(self._call.get(timeout))

    def wait(self, timeout_s: float | None = None) -> A:
        """See `PendingCall.wait`."""
        return self._answer_in(self._call.wait(timeout_s))

    def ignore(self) -> None:
        """Discard the response, so that Ray does not log an error that is never retrieved."""
        self._call.future().add_done_callback(lambda outcome: outcome.exception())

    def _answer_in(self, result: Any) -> A:
        if not isinstance(result, dict):  # the actor is too old for requests, and ignored this one
            raise unknown_request_error(type(self._request).__name__)
        answer: A = result[ANSWER]
        return answer


async def forward_outcome(reference: Awaitable[Any], done: Done) -> None:
    """Wait for a call and pass its result or error to `done`."""
    try:
        result = await reference
    except Exception as error:  # noqa: BLE001 - must reach the caller
        done(None, error)
    else:
        done(result, None)
